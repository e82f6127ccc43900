"""Runs the cases of a test that needs a browser, a fleet and a mock table: TEST.py PROGRAM MOCK_TABLE [WORD]

With a word, only the cases run that have it in their names. With DEPTH=brief, those are left out that only repeat a
check for one more form or outage.
"""
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from browser import Browser
from cleanup import cleanup
from fleet import Fleet
from mock_table import MockTable

IS_DEEP = os.environ.get("DEPTH") != "brief"


@dataclass
class Setup:
    browser: Browser
    fleet: Fleet
    table: MockTable


class Cases:
    """A failed case is reported at the end, so that one run shows all failures."""

    def __init__(self) -> None:
        self.failed: list[str] = []

    def is_wanted(self, name: str) -> bool:
        return all(word in name for word in sys.argv[3:])

    def run(self, name: str, case: Callable[..., None], *arguments: object) -> None:
        if not self.is_wanted(name):
            return
        start = time.monotonic()
        try:
            case(*arguments)
        except (AssertionError, SystemExit) as error:
            # `wait_for` exits with a text, and a signal with a number.
            if isinstance(error, SystemExit) and not isinstance(error.code, str):
                raise
            self.failed.append(name)
            print(f"FAILED {name}: {error}", flush=True)
        else:
            print(f"ok     {name} ({time.monotonic() - start:.0f} s)", flush=True)

    def finish(self) -> None:
        if self.failed:
            sys.exit(f"{len(self.failed)} cases have failed")


@contextmanager
def set_up(timing: str = "default") -> Iterator[Setup]:
    """An empty table, its mock and a browser."""
    program, mock = (Path(argument).resolve() for argument in sys.argv[1:3])
    place = Path(tempfile.mkdtemp())
    with cleanup(place), ExitStack() as stack:
        fleet = Fleet(program, place, timing)
        stack.callback(fleet.close)
        table = MockTable(mock, fleet)
        stack.callback(table.close)
        browser = Browser(place)
        stack.callback(browser.close)
        yield Setup(browser, fleet, table)
