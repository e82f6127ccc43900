"""The Python client in programs that fork. Each test forces its race, and runs real processes."""

import subprocess
import sys
import unittest

from fleet import Fleet, wait_for


class WithFleet(unittest.TestCase):
    def setUp(self):
        self.fleet = self.enterContext(Fleet())
        self.fleet.variables["PYTHONPATH"] = str(self.fleet.replica("a"))

    def start(self, *arguments):
        return self.fleet.start("a", sys.executable, *arguments, output="output")

    def output(self):
        return (self.fleet.replica("a") / "output").read_text()

    def log(self):
        return (self.fleet.replica("a") / "log").read_text()

    def output_of(self, *arguments):
        """Runs Python to its end."""
        try:
            status = self.start(*arguments).wait(60)
        except subprocess.TimeoutExpired:
            status = "still running"
        self.assertEqual(status, 0, self.log())
        return self.output()


class ForkWithoutHooks(WithFleet):
    """uWSGI calls `fork` from C, so Python runs no hooks. Its workers still run `atexit` when they are recycled."""

    MASTER = """
import ctypes, os, sys, time
from dynamo_elector import Elector

def fork_without_hooks():
    # A thread that waits for the interpreter's lock would hang the child, so only the sidecar's reader may be left.
    while {frame.f_code.co_name for frame in sys._current_frames().values()} - {"fork_without_hooks", "receive"}:
        time.sleep(0.01)
    time.sleep(0.1)
    return ctypes.PyDLL(None).fork()

elector = Elector()
elector.lock("at import").release()
"""

    def test_exit_of_a_worker_leaves_the_sidecar_of_its_parent(self):
        script = """
if not fork_without_hooks():
    sys.exit()
os.wait()
print("recycled", flush=True)
time.sleep(600)
"""
        master = self.start("-c", self.MASTER + script)

        wait_for("the exit of the worker", self.output)

        self.assertEqual(len(self.fleet.own_sidecars(of=master.pid)), 1)

    def test_worker_starts_its_own_sidecar(self):
        script = """
if not fork_without_hooks():
    lock = elector.lock("k")
    print(os.getpid(), flush=True)
time.sleep(600)
"""
        self.start("-c", self.MASTER + script)

        worker = int(wait_for("the lock of the worker", self.output))

        self.assertEqual(len(self.fleet.own_sidecars(of=worker)), 1)


if __name__ == "__main__":
    unittest.main()
