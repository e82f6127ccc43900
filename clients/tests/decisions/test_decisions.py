"""Runs the table in cases.py against the three clients. It needs no binary, and nothing waits for the real clock."""

import dataclasses
import json
import re
import subprocess
import sys
import unittest
from pathlib import Path

FOLDER = Path(__file__).resolve().parent
sys.path.insert(0, str(FOLDER.parents[1] / "python"))

import with_asyncio  # noqa: E402
import with_threads  # noqa: E402
from cases import CASES  # noqa: E402

#: In seconds. The clients add a few milliseconds to their pauses.
TOLERANCE = 0.06


def expectation(case, client):
    return case.differs.get(client, case.expect)


def cases_of(client):
    return [case for case in CASES if expectation(case, client) is not None]


def is_met(expected, at, decision):
    """`expected` is "DECISION", "TIME DECISION" or "<TIME DECISION"."""
    is_limit, time, expected_decision = re.fullmatch(r"(<?)([\d.]*) ?(.+)", expected).groups()
    if decision != expected_decision:
        return False
    if not time:
        return True
    return at < float(time) if is_limit else abs(at - float(time)) <= TOLERANCE


def without_repeated_releases(decisions):
    """Python's keeper repeats a release that is still in flight, in case its sender is interrupted."""
    is_released = False
    for at, decision in decisions:
        is_release = decision.startswith("release")
        if not (is_release and is_released):
            yield at, decision
        is_released = is_release or (is_released and decision != "acquire")


class Decisions(unittest.TestCase):
    def check(self, case, client, decisions_by_name):
        text = expectation(case, client)
        expected = text.split(", ")
        self.assertEqual(len(decisions_by_name), case.blocks)
        for name, decisions in decisions_by_name.items():
            seen = without_repeated_releases(decisions)
            seen = [(at, decision) for at, decision in seen if decision != "renew" or "renew" in text]
            seen_text = ", ".join(f"{round(at, 2):g} {decision}" for at, decision in seen)
            message = f"\n{name} should decide: {text}\n{name} has decided:   {seen_text}"
            self.assertEqual(len(seen), len(expected), message)
            for wanted, (at, decision) in zip(expected, seen, strict=True):
                self.assertTrue(is_met(wanted, at, decision), message)

    def test_threads(self):
        for case in cases_of("threads"):
            with self.subTest(case.name):
                self.check(case, "threads", with_threads.run(case))

    def test_asyncio(self):
        for case in cases_of("asyncio"):
            with self.subTest(case.name):
                self.check(case, "asyncio", with_asyncio.run(case))

    def test_node(self):
        cases = cases_of("node")
        table = json.dumps([dataclasses.asdict(case) for case in cases])
        output = subprocess.check_output(["node", FOLDER / "with_node.mjs"], input=table, text=True, timeout=300)
        for case, decisions in zip(cases, json.loads(output), strict=True):
            with self.subTest(case.name):
                self.check(case, "node", decisions)


if __name__ == "__main__":
    unittest.main()
