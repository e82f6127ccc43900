"""Batches of steps that block the event loop or the interpreter, in Python and Node: blocking_steps.py [SECONDS]

A batch has 20 steps, or as many as fit into SECONDS. With 600, steps of each length up to three leases run 20 times.
The batches only wait, so they run concurrently. This Python needs gevent.
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

from fleet import wait_for
from python_scripts import GEVENT, LEASE, PRELUDE, new_fleet, report, said

ASYNCIO = """
async def main():
    async with AsyncElector(ADDRESS).KIND('k', wait=60) as lock:
        for _ in range(STEPS):
            CHECK
            say('step'); time.sleep(SECONDS)
try: asyncio.run(main()); say('complete')
except Lost: say('lost')
"""
THREADS = """
try:
    with Elector(ADDRESS).KIND('k', wait=60) as lock:
        for _ in range(STEPS):
            CHECK
            say('step'); ctypes.PyDLL(None).usleep(int(SECONDS * 1e6))
    say('complete')
except Lost: say('lost')
"""
NODE = """
import { Elector } from "./dynamo-elector.mjs";
const method = { lock: "withLock", term: "withTerm" }.KIND;
await new Elector(ADDRESS)[method]("k", { waitMs: 60_000 }, async (lock) => {
  for (let step = 0; step < STEPS; step++) {
    CHECK
    console.log("step");
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, SECONDS * 1000);
  }
}).then(() => console.log("complete"), (error) => console.log(error.name.toLowerCase()));
"""
#: The program, and what it does before each step.
FORMS = {
    "asyncio ensure": (PRELUDE + ASYNCIO, "lock.ensure(1.0)"),
    "asyncio yield": (PRELUDE + ASYNCIO, "await asyncio.sleep(0); lock.ensure(1.0)"),
    "asyncio sleep": (PRELUDE + ASYNCIO, "if not await lock.sleep(0): break"),
    "gevent ensure": (GEVENT + PRELUDE + THREADS, "lock.ensure(1.0)"),
    "threads sleep": (PRELUDE + THREADS, "if not lock.sleep(0): break"),
    "node sleep": (NODE, "if (!(await lock.sleep(0))) break;"),
    "node ensure": (NODE, "await lock.sleep(0); lock.ensure(1000);"),
    "node only ensure": (NODE, "lock.ensure(1000);"),
    "node signal": (NODE, "await lock.sleep(0); if (lock.stopping.aborted) break;"),
}


def start_batch(fleet, form, steps, seconds, kind="lock", address=""):
    source, check = FORMS[form]
    for name, value in {"CHECK": check, "STEPS": steps, "SECONDS": seconds, "KIND": kind, "ADDRESS": address}.items():
        source = source.replace(name, str(value))
    program = ["node", "--input-type=module", "-e"] if form.startswith("node") else [sys.executable, "-c"]
    batch = fleet.start("a", *program, source, output="said")
    wait_for("the first step", lambda: said(fleet), 120)
    return batch


def all_steps_run(form, steps, seconds, kind="lock"):
    with new_fleet() as fleet:
        start_batch(fleet, form, steps, seconds, kind).wait(steps * seconds + 120)
        outcome = (said(fleet).count("step"), said(fleet)[-1])
        assert outcome == (steps, "complete"), outcome


def batch_that_an_outage_stops_is_not_complete(form, kind):
    with new_fleet() as fleet:
        batch = start_batch(fleet, form, 10_000, 0.05, kind)
        with fleet.stalled_table():
            wait_for("the end of the batch", lambda: said(fleet)[-1] != "step", 120)
        batch.wait(120)
        assert said(fleet)[-1] == "lost", said(fleet)[-1]


def sidecar_that_shuts_down_ends_a_batch(form, kind, outcome):
    """That is the ordinary end of a term, but not of a lock."""
    with new_fleet() as fleet:
        sidecar = fleet.sidecar("a")
        batch = start_batch(fleet, form, 10_000, 0.05, kind, "'unix:elector.sock'")
        sidecar.terminate()
        batch.wait(120)
        assert said(fleet)[-1] == outcome, said(fleet)[-1]


def cases(limit):
    lengths = [1] if limit < 3 * LEASE else [0.5, 1, 2, 3, 4.5, 7, 12, 3 * LEASE]
    for form in FORMS:
        for seconds in reversed(lengths):
            yield all_steps_run, form, min(int(limit / seconds), 20), seconds
    for form in ["asyncio ensure", "node sleep"]:
        yield all_steps_run, form, min(limit // 2, 20), 2, "term"
        yield all_steps_run, form, 150, 0.1  # Twenty such steps would need no renewal.
    # One client each shows that the real sidecar answers as the scripted one in decisions/cases.py does.
    yield batch_that_an_outage_stops_is_not_complete, "asyncio sleep", "lock"
    yield batch_that_an_outage_stops_is_not_complete, "node signal", "term"
    yield sidecar_that_shuts_down_ends_a_batch, "threads sleep", "lock", "lost"
    yield sidecar_that_shuts_down_ends_a_batch, "node sleep", "term", "complete"


def main(limit):
    runs = {}
    with ThreadPoolExecutor(64) as threads:
        for case, *arguments in cases(limit):
            runs[f"{case.__name__} {arguments}"] = threads.submit(case, *arguments)
            time.sleep(0.5)  # so that not all processes start together
    report(runs)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 20)
