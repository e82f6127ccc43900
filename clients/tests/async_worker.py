"""An asyncio client for chaos.py: async_worker.py [ADDRESS]. It does what worker.py does."""

import asyncio
import contextlib
import sys

from dynamo_elector import AsyncElector, ElectorError
from worker import act, note


async def work(lease, steps=10**9):
    try:
        for _ in range(steps):
            act(lease)
            if not await lease.sleep(0.05):
                break
    finally:
        note(lease, "end")


async def main():
    elector = AsyncElector(*sys.argv[1:])
    elector.lead("billing", work, ttl=2)
    while True:
        for name, slots in [("customer/7", None), ("export", 2)]:
            with contextlib.suppress(ElectorError):
                async with elector.lock(name, wait=5, ttl=2, slots=slots) as lock:
                    await work(lock, steps=6)


asyncio.run(main())
