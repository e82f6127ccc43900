"""A client for chaos.py: worker.py [ADDRESS].

It leads, takes locks, and writes down what it believes. SIGUSR1 forks it.
"""

import os
import signal
import sys
import time

from dynamo_elector import Elector, ElectorError

elector, held = Elector(*sys.argv[1:]), set()


def note(lease, kind, left=0.0, at=None):
    name = lease.name if lease.slot is None else f"{lease.name}/{lease.slot}"
    os.write(1, f"{name} {lease.fencing_token} {os.getpid()} {kind} {at or time.monotonic()} {left}\n".encode())


def act(lease):
    at, left = time.monotonic(), lease.remaining()
    if left:
        note(lease, "act", left, at)


def work(lease, steps=10**9):
    held.add(lease)
    for _ in range(steps):
        act(lease)
        if not lease.sleep(0.05):
            break
    note(lease, "end")
    held.discard(lease)


def fork(*_):
    """The child tries to use and to release what its parent holds."""
    if not os.fork():
        for lease in held:
            act(lease)
            lease.release()
        time.sleep(3)
        os._exit(0)


if __name__ == "__main__":
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    signal.signal(signal.SIGUSR1, fork)
    elector.lead("billing", work, ttl=2)
    while True:
        for name, slots in [("customer/7", None), ("export", 2)]:
            try:
                with elector.lock(name, wait=5, ttl=2, slots=slots) as lock:
                    work(lock, steps=6)
            except ElectorError:
                pass
