"""Cancels waits and blocks at random moments, in each client: interrupts.py COUNT [CLIENT…]

No block may run without its lock, and at the end the sidecar holds nothing. The ttl is an hour, so that no leak heals.
"""

import asyncio
import logging
import random
import signal
import subprocess
import sys
import time

from fleet import ROOT, Fleet, metric, wait_for

sys.path.insert(0, str(ROOT / "clients/python"))
from dynamo_elector import AsyncElector, Elector  # noqa: E402

OPTIONS = {"wait": 60, "ttl": 3600}


class Blocks:
    """Aims the cancellations so that a sixth of the calls end first. Checks the steps of the blocks."""

    def __init__(self):
        self.span, self.cancelled, self.ran, self.tokens, self.faults = 0.01, 0, 0, {}, []

    def moment(self):
        return random.uniform(1e-5, self.span)

    def note(self, was_cancelled):
        self.cancelled += was_cancelled
        self.span *= 1.02 if was_cancelled else 0.9

    def run(self, lock):
        self.ran += 1
        if not lock.remaining() or lock.fencing_token < self.tokens.get(lock.name, 0):
            self.faults.append((lock.name, lock.fencing_token))
        self.tokens[lock.name] = lock.fencing_token


def threads(address, count, is_idle):
    elector, blocks, caught = Elector(address), Blocks(), []
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    while blocks.cancelled < count:
        before = len(caught)
        try:
            try:
                signal.setitimer(signal.ITIMER_REAL, blocks.moment())
                with elector.lock(f"threads/{random.randrange(4)}", **OPTIONS) as lock:
                    blocks.run(lock)
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
        except KeyboardInterrupt:
            caught.append(None)
        blocks.note(len(caught) > before)
    wait_for("the last release", is_idle)
    return blocks


async def tasks(address, count, is_idle):
    elector, blocks = AsyncElector(address), Blocks()

    async def call():
        async with elector.lock(f"asyncio/{random.randrange(4)}", **OPTIONS) as lock:
            blocks.run(lock)
            await asyncio.sleep(0)
            blocks.run(lock)

    async def caller():
        while blocks.cancelled < count:
            task = asyncio.ensure_future(call())
            for _ in range(2):  # The second one hits whatever cleans up.
                asyncio.get_running_loop().call_later(blocks.moment(), task.cancel)
            await asyncio.wait([task])
            blocks.note(task.cancelled() or bool(task.result()))

    await asyncio.gather(*(caller() for _ in range(4)))
    await asyncio.to_thread(wait_for, "the last release", is_idle)
    return blocks


def main(count, clients):
    logging.disable(logging.WARNING)
    # An interrupt that strikes in a finalizer is only printed.
    sys.unraisablehook = lambda it: it.exc_type is KeyboardInterrupt or sys.__unraisablehook__(it)
    with Fleet() as fleet:
        fleet.variables["DYNAMO_ELECTOR_TIMING"] = "economy"
        fleet.sidecar("a")
        socket = fleet.replica("a") / "elector.sock"

        def is_idle():
            return metric(socket, "sidecar_client_leases") == metric(socket, "sidecar_client_waiters") == 0

        for client in clients or ["threads", "asyncio", "node"]:
            began = time.monotonic()
            if client == "node":
                words = ["node", ROOT / "clients/tests/interrupts.mjs", f"unix:{socket}", str(count)]
                ran = int(subprocess.check_output(words))
                wait_for("the last release", is_idle)
            else:
                arguments = (f"unix:{socket}", count, is_idle)
                blocks = threads(*arguments) if client == "threads" else asyncio.run(tasks(*arguments))
                assert not blocks.faults, blocks.faults
                ran = blocks.ran
            assert ran > count / 100, "the cancellations came too early to show anything"
            seconds = time.monotonic() - began
            print(f"{client}: {count} cancellations in {seconds:.0f} s; {ran} steps, each under its lock; none is held")


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2:])
