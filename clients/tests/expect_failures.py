"""Runs a file of unit tests, of which the named ones must fail in the named way, and all others must pass.

usage: expect_failures.py FILE [MODULE.CLASS.TEST=TEXT…]    ignores the names of other modules
TEXT is a part of the message of the assertion that fails.
"""

import importlib
import re
import sys
import unittest
from pathlib import Path


def expect_failure(case_class, test, text):
    """Wraps the test, because other classes may inherit the same function."""
    function = getattr(case_class, test)

    def wrapped(self):
        self.assertRaisesRegex(AssertionError, re.escape(text), function, self)

    setattr(case_class, test, wrapped)


def main(file, breaks):
    sys.path[0] = str(file.parent)  # The file has its own helpers, whose names are those of this folder.
    module = importlib.import_module(file.stem)

    for expected in breaks:
        name, text = expected.split("=", 1)
        module_name, class_name, test = name.split(".")
        if module_name == file.stem:
            expect_failure(getattr(module, class_name), test, text)

    unittest.main(module, argv=[file.name])


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
