"""Makes sure that a test, or a step of the gate, leaves no process behind. It needs Linux."""
import ctypes
import os
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36
# The helpers of Chromium and the guard processes of `run` exit by themselves, shortly after their parents.
SECONDS_TO_EXIT = 10


@contextmanager
def cleanup(place: Path) -> Iterator[None]:
    """Like `no_process_left`, and then removes the folder `place`."""
    try:
        with no_process_left():
            yield
    finally:
        shutil.rmtree(place, ignore_errors=True)


@contextmanager
def no_process_left() -> Iterator[None]:
    """Kills all descendants of this process, however the block ends.

    A block that succeeds must have stopped its processes itself, or the test fails.
    """
    # Orphans then become children of this process, so that even a daemon is found.
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1), 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "can't adopt orphaned processes")
    for stop_signal in signal.SIGTERM, signal.SIGHUP:
        if signal.getsignal(stop_signal) == signal.SIG_DFL:
            signal.signal(stop_signal, lambda number, _: sys.exit(128 + number))

    try:
        yield
        deadline = time.monotonic() + SECONDS_TO_EXIT
        while has_children():
            if time.monotonic() > deadline:
                sys.exit("\n  ".join(["the test has left processes running:", *children().values()]))
            time.sleep(0.05)
    finally:
        while has_children():
            for pid in children():
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)


def has_children() -> bool:
    """Reaps the children that have exited, and returns whether others remain."""
    try:
        while os.waitpid(-1, os.WNOHANG) != (0, 0):
            pass
    except ChildProcessError:
        return False
    return True


def children() -> dict[int, str]:
    """The command lines of this process's children, by process id."""
    found = {}
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):  # The process has exited meanwhile.
            if f"\nPPid:\t{os.getpid()}\n" in (folder / "status").read_text(errors="replace"):
                found[int(folder.name)] = (folder / "cmdline").read_text(errors="replace").replace("\0", " ")
    return found
