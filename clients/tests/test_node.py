"""The Node client with auto-started sidecars. The tests themselves are JavaScript."""

import subprocess
import unittest
from concurrent.futures import ThreadPoolExecutor

from fleet import PROGRAM, ROOT, Fleet


def run(file):
    with Fleet() as fleet:
        variables = fleet.variables | {"PROGRAM": str(PROGRAM), "DYNAMO_ELECTOR_TIMING": "default"}
        words = ["node", "--test-reporter=spec", ROOT / "clients/tests" / file]
        done = subprocess.run(words, cwd=fleet.path, env=variables, stdout=subprocess.PIPE, text=True, timeout=300)
        print(done.stdout)
        return done.returncode


class Node(unittest.TestCase):
    def test_each_file_passes(self):
        files = ["blocked_loop.test.mjs", "hangs.test.mjs", "mistakes.test.mjs"]
        statuses = dict(zip(files, ThreadPoolExecutor().map(run, files), strict=True))
        self.assertEqual(statuses, dict.fromkeys(files, 0))


if __name__ == "__main__":
    unittest.main()
