"""Runs a case against `Elector`. Only one thread runs at a time, and time passes only while all of them wait."""

import contextlib
import math
import threading
import types

import dynamo_elector
from scripted import WorkError, World


class ThreadWorld(World):
    def __init__(self, case):
        super().__init__(case)
        #: For each thread that waits: its condition, its deadline, and the semaphore that resumes it.
        self.waiters = []
        self.has_yielded = threading.Semaphore(0)
        self.errors = []

        fake_threading = types.SimpleNamespace(**vars(threading) | {"Thread": lambda **words: Thread(self, **words)})
        self.patch(dynamo_elector, "threading", fake_threading)
        self.patch(dynamo_elector, "_start_thread", lambda target: Thread(self, target).start())
        self.patch(dynamo_elector._Flag, "wait", lambda flag, seconds: self.wait(lambda: flag.is_set, seconds))

    def wait(self, is_over, seconds=math.inf):
        if not is_over():
            resume = threading.Semaphore(0)
            self.waiters.append((is_over, self.now + seconds, resume))
            self.has_yielded.release()
            resume.acquire()
        return is_over()

    def idle(self, seconds):
        self.wait(lambda: False, seconds)

    def run_all_threads(self):
        while self.waiters:
            self.serve()
            ready = next((waiter for waiter in self.waiters if waiter[1] <= self.now or waiter[0]()), None)
            if ready is None:
                self.advance(min(deadline for _, deadline, _ in self.waiters))
                continue
            self.waiters.remove(ready)
            ready[2].release()
            assert self.has_yielded.acquire(timeout=60), "a thread waits for the real clock"
            if self.errors:
                raise self.errors[0]


class Thread(threading.Thread):
    def __init__(self, world, target, **_):
        super().__init__(daemon=True)
        self.world = world
        self.target = target
        self.may_begin = threading.Semaphore(0)
        self.has_ended = False

    def start(self):
        self.world.waiters.append((lambda: True, math.inf, self.may_begin))
        super().start()

    def run(self):
        self.may_begin.acquire()
        try:
            self.target()
        except BaseException as error:
            self.world.errors.append(error)
        self.has_ended = True
        self.world.has_yielded.release()

    def join(self, timeout=None):
        self.world.wait(lambda: self.has_ended, math.inf if timeout is None else timeout)

    def is_alive(self):
        return not self.has_ended


def work(world, name, lease, leader=None):
    for verb, argument in world.steps():
        if verb == "sleep":
            if not lease.sleep(float(argument)):
                world.note(name, "told to stop")
                return
        elif verb == "ensure":
            lease.ensure(float(argument))
        elif verb == "check":
            with contextlib.suppress(dynamo_elector.Lost):
                lease.ensure()
        elif verb == "idle":
            world.idle(float(argument))
        elif verb == "block":
            world.block(float(argument))
        elif verb == "await":
            getattr(lease, argument).wait()
            world.note(name, argument)
        elif verb == "watch":
            lease.lost.is_set()
        elif verb == "step":
            world.note(name, "step")
        elif verb == "stop" and argument:
            leader.stop(float(argument))
        elif verb == "stop":
            leader.stop()
        else:
            assert verb == "throw", verb
            raise WorkError


def call(world, name):
    case = world.case
    elector = world.elector(dynamo_elector.Elector)
    world.idle(world.names.index(name) * case.stagger)
    with world.noting_outcome(name):
        if case.call == "lead":
            leader = elector.lead(name, lambda term: work(world, name, term, leader), **case.options)
            world.idle(case.stop_at)
            leader.stop()
        else:
            with getattr(elector, case.call)(name, **case.options) as lease:
                work(world, name, lease)


def run(case):
    with ThreadWorld(case) as world:
        for name in world.names:
            Thread(world, lambda name=name: call(world, name)).start()
        world.run_all_threads()
        return world.decisions
