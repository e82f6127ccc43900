"""Concurrent blocks on one event loop, each with a lock of its own, in asyncio and Node: concurrent_blocks.py [--all]

The steps of the blocks hold up the event loop, but only sleep. `--all` tries 1 to 50 blocks with steps of 0.1 to 2 s,
which takes five minutes.
"""

import itertools
import math
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from fleet import wait_for
from python_scripts import PRELUDE, new_fleet, report, said, start_holder

ASYNCIO = """
elector = AsyncElector()
async def batch(name):
    try:
        async with elector.lock(name) as lock:
            for _ in range(STEPS):
                await asyncio.sleep(0); lock.ensure(1.0)
                say(f'step {name} {time.time()}'); time.sleep(SECONDS)
        say('complete')
    except ElectorError as error: say(f'{type(error).__name__}: {error}')
async def main(): await asyncio.gather(*(batch(f'k{number}') for number in range(BLOCKS)))
asyncio.run(main())
"""
NODE = """
import { Elector } from "./dynamo-elector.mjs";
const elector = new Elector();
for (let number = 0; number < BLOCKS; number++) {
  elector.withLock(`k${number}`, {}, async (lock) => {
    for (let step = 0; step < STEPS; step++) {
      await lock.sleep(0); lock.ensure(1000);
      console.log("step", lock.name, Date.now() / 1000);
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, SECONDS * 1000);
    }
  }).then(() => console.log("complete"), (error) => console.log(String(error)));
}
"""
PROGRAMS = {"asyncio": [sys.executable, "-c", PRELUDE + ASYNCIO], "node": ["node", "--input-type=module", "-e", NODE]}


def start_blocks(fleet, client, blocks, steps, seconds):
    *program, source = PROGRAMS[client]
    for name, value in {"BLOCKS": blocks, "STEPS": steps, "SECONDS": seconds}.items():
        source = source.replace(name, str(value))
    return fleet.start("a", *program, source, output="said")


def steps_of(fleet):
    """The lock and the starting time of each step."""
    return [(line.split()[1], float(line.split()[2])) for line in said(fleet) if line.startswith("step ")]


def outcomes_of(fleet):
    return [line for line in said(fleet) if not line.startswith("step ")]


def all_blocks_finish(client, blocks, seconds):
    """The blocks take at least two leases together."""
    steps = max(math.ceil(20 / (blocks * seconds)), 2)
    with new_fleet() as fleet:
        start_blocks(fleet, client, blocks, steps, seconds).wait(blocks * steps * seconds + 120)
        assert outcomes_of(fleet) == ["complete"] * blocks, set(outcomes_of(fleet))
        assert "is not released" not in (fleet.replica("a") / "log").read_text()


def no_step_follows_a_real_loss(client, blocks, seconds, fault):
    """The sidecar is killed or frozen, and a rival takes each lock."""
    rival = f"""
from concurrent.futures import ThreadPoolExecutor
def take(name):
    with Elector().lock(name, wait=120): os.write(1, f'{{name}} {{time.time()}}\\n'.encode())
list(ThreadPoolExecutor({blocks}).map(take, [f'k{{number}}' for number in range({blocks})]))
"""
    with new_fleet() as fleet:
        holder = start_blocks(fleet, client, blocks, 10_000, seconds)
        wait_for("a step of each block", lambda: len(dict(steps_of(fleet))) == blocks, blocks * blocks * seconds + 120)
        (sidecar,) = fleet.own_sidecars(of=holder.pid)
        fleet.freeze_between_writes(sidecar)
        os.kill(sidecar, fault)
        try:
            assert fleet.start("b", sys.executable, "-c", PRELUDE + rival, output="taken").wait(120) == 0
            wait_for("the end of all blocks", lambda: len(outcomes_of(fleet)) == blocks, 120)
        finally:
            if fault == signal.SIGSTOP:
                os.kill(sidecar, signal.SIGKILL)

        assert all(outcome.startswith("Lost: ") for outcome in outcomes_of(fleet)), outcomes_of(fleet)
        taken_at = dict(line.split() for line in (fleet.replica("b") / "taken").read_text().splitlines())
        late_steps = [(name, at) for name, at in steps_of(fleet) if at >= float(taken_at[name])]
        assert late_steps == [], late_steps
        assert "\0" not in (fleet.replica("a") / "log").read_text()


def silent_sidecar_is_waited_for_once(locks):
    """Counts the requests that block the event loop, each for a second. Only those use `socket.sendall`."""
    script = f"""
import signal, socket
elector, held, requests = AsyncElector(), [], []
async def block(name):
    async with elector.lock(name) as lock:
        held.append(lock)
        while True: await asyncio.sleep(0.1); lock.ensure(1.0)
async def main():
    blocks = asyncio.gather(*(block(f'k{{number}}') for number in range({locks})), return_exceptions=True)
    while len(held) < {locks}: await asyncio.sleep(0.1)
    say('held')
    while not os.path.exists('frozen'): await asyncio.sleep(0.01)
    sendall = socket.socket.sendall
    socket.socket.sendall = lambda *arguments: (requests.append(1), sendall(*arguments))
    say(*{{type(error).__name__ for error in await blocks}}); say(len(requests))
asyncio.run(main())
"""
    with new_fleet() as fleet:
        holder = start_holder(fleet, script)
        (sidecar,) = fleet.own_sidecars(of=holder.pid)
        os.kill(sidecar, signal.SIGSTOP)
        try:
            (fleet.replica("a") / "frozen").touch()
            wait_for("the end of all blocks", lambda: len(said(fleet)) == 3, 120)
        finally:
            os.kill(sidecar, signal.SIGKILL)
        _, errors, requests = said(fleet)
        assert errors == "Lost", errors
        assert int(requests) <= 1, requests


def cases(is_all):
    sizes = itertools.product([50, 30, 8, 2, 1], [2, 1, 0.5, 0.2, 0.1]) if is_all else [(30, 0.2), (8, 1)]
    for (blocks, seconds), client in itertools.product(sizes, PROGRAMS):
        yield all_blocks_finish, client, blocks, seconds
    sizes = [(50, 0.1), (8, 2)] if is_all else [(8, 0.5)]
    for (blocks, seconds), client, fault in itertools.product(sizes, PROGRAMS, [signal.SIGKILL, signal.SIGSTOP]):
        yield no_step_follows_a_real_loss, client, blocks, seconds, fault
    yield silent_sidecar_is_waited_for_once, 20


def main(is_all):
    runs = {}
    with ThreadPoolExecutor(9) as threads:
        for case, *arguments in cases(is_all):
            runs[f"{case.__name__} {arguments}"] = threads.submit(case, *arguments)
            time.sleep(1)  # so that not all processes start together
    report(runs)


if __name__ == "__main__":
    main("--all" in sys.argv)
