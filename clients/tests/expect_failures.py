"""Runs a file of unit tests, of which the named ones must fail and all others must pass.

usage: expect_failures.py FILE [MODULE.CLASS.TEST…]    ignores the names of other modules
"""

import importlib
import sys
import unittest
from pathlib import Path


def expect_failure(case_class, test):
    """Wraps the test, because other classes may inherit the same function."""
    function = getattr(case_class, test)
    setattr(case_class, test, unittest.expectedFailure(lambda self: function(self)))


def main(file, names):
    sys.path[0] = str(file.parent)  # The file has its own helpers, whose names are those of this folder.
    module = importlib.import_module(file.stem)

    for name in names:
        module_name, class_name, test = name.split(".")
        if module_name == file.stem:
            expect_failure(getattr(module, class_name), test)

    unittest.main(module, argv=[file.name])


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
