"""Runs a case against `AsyncElector`, on an event loop whose time passes only while it has nothing to do."""

import asyncio
import math
import selectors

import dynamo_elector
from scripted import WorkError, World


class Selector(selectors.DefaultSelector):
    def __init__(self, world):
        super().__init__()
        self.world = world

    def select(self, timeout=None):
        self.world.serve()
        if not super().select(0):
            self.world.advance(self.world.now + (math.inf if timeout is None else timeout))
            self.world.serve()
        return super().select(0)


async def take_steps(world, name, lease, leader):
    for verb, argument in world.steps():
        if verb == "sleep":
            if not await lease.sleep(float(argument)):
                world.note(name, "told to stop")
                return
        elif verb == "ensure":
            lease.ensure(float(argument))
        elif verb == "idle":
            await asyncio.sleep(float(argument))
        elif verb == "block":
            world.block(float(argument))
        elif verb == "await":
            await getattr(lease, argument).wait()
            world.note(name, argument)
        elif verb == "watch":
            lease.lost.is_set()
        elif verb == "step":
            world.note(name, "step")
        elif verb == "stop" and argument:
            await leader.stop(float(argument))
        elif verb == "stop":
            await leader.stop()
        elif verb == "abort":
            raise asyncio.CancelledError("by the work")
        else:
            assert verb == "throw", verb
            raise WorkError


async def work(world, name, lease, leader=None):
    try:
        await take_steps(world, name, lease, leader)
    except asyncio.CancelledError as cancellation:
        if cancellation.args != ("by the work",):
            world.note(name, "cancelled")
        raise


async def call(world, name):
    case = world.case
    elector = world.elector(dynamo_elector.AsyncElector)
    await asyncio.sleep(world.names.index(name) * case.stagger)
    with world.noting_outcome(name):
        if case.call == "lead":
            leader = elector.lead(name, lambda term: work(world, name, term, leader), **case.options)
            await asyncio.sleep(case.stop_at)
            await leader.stop()
        else:
            async with getattr(elector, case.call)(name, **case.options) as lease:
                await work(world, name, lease)


async def call_all(world):
    await asyncio.gather(*(call(world, name) for name in world.names))
    while others := asyncio.all_tasks() - {asyncio.current_task()}:
        await asyncio.wait(others)


def run(case):
    with World(case) as world:
        loop = asyncio.SelectorEventLoop(Selector(world))
        world.callback(loop.close)
        loop.time = lambda: world.now
        loop.run_until_complete(call_all(world))
        return world.decisions
