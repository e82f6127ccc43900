"""`AsyncElector` against a real sidecar. The rules that it shares with `Elector` have their tests there."""

import asyncio
import contextlib
import os
import resource
import subprocess
import threading
import time
import unittest

from fleet import relay, wait_for
from test_edges import WithSidecar

from dynamo_elector import AsyncElector, Busy, ElectorError, Lost  # isort: skip (test_edges sets the path)


async def until(condition):
    end = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < end, "not in time"
        await asyncio.sleep(0.01)


class WithLoop(WithSidecar, unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        super().setUp()
        self.asynchronous = AsyncElector(self.address)

    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)


class Crowd(WithLoop):
    # A debug sidecar on a busy host can need seconds to accept a thousand requests, and a renewal waits behind them.
    timing = "economy"

    async def test_thousand_waiters_need_no_thread_and_leave_when_cancelled(self):
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)

        async def wait():
            async with self.asynchronous.lock("k", wait=600):
                self.fail()

        async with self.asynchronous.lock("k", ttl=60):
            threads = len(os.listdir("/proc/self/task"))
            waiters = [asyncio.ensure_future(wait()) for _ in range(1000)]
            await until(lambda: self.metric("sidecar_client_waiters") == 1000)
            self.assertLessEqual(len(os.listdir("/proc/self/task")), threads)
            async with self.asynchronous.lock("other"):
                pass
            for waiter in waiters:
                waiter.cancel()
            await until(lambda: self.metric("sidecar_client_waiters") == 0)


class Async(WithLoop):
    def history(self, name):
        return self.fleet.run("history", name, "--json").stdout

    async def test_lock_is_renewed_and_released_also_after_an_error(self):
        with self.assertRaises(KeyError):
            async with self.asynchronous.lock("k", ttl=2) as lock:
                self.assertTrue(await lock.sleep(3))
                lock.ensure(0.2)
                with self.assertRaises(Busy):
                    async with self.asynchronous.lock("k", wait=0.1):
                        self.fail()
                raise KeyError
        self.assertEqual((lock.fencing_token, await lock.lost.wait(), self.is_free("k")), (1, True, True))

    async def test_block_is_used_once(self):
        block = self.asynchronous.lock("k")
        async with block:
            with self.assertRaises(Lost):
                async with block:
                    self.fail()
            self.assertFalse(self.is_free("k"))

    async def test_loss_cancels_the_block_once_and_is_logged(self):
        for ask in [self.asynchronous.lock, self.asynchronous.term]:
            name, cleaned = ask.__name__, []
            with self.assertLogs("dynamo_elector") as logs, self.assertRaisesRegex(Lost, "no answer from"):
                async with ask(name, wait=20, ttl=1):
                    self.fleet.kill(self.sidecar)
                    try:
                        for _ in range(100):
                            await asyncio.sleep(0.1)
                    except asyncio.CancelledError:
                        await asyncio.sleep(0.3)
                        cleaned.append(name)
                        raise
            self.assertEqual((cleaned, asyncio.current_task().cancelling()), ([name], 0))
            self.assertEqual(sum(f"{name} is lost: no answer from" in line for line in logs.output), 1)
            self.sidecar = self.fleet.sidecar("a")

    async def test_loss_of_nested_blocks_is_no_cancellation_of_their_task(self):
        with self.assertRaises(Lost):
            async with self.asynchronous.lock("outer", ttl=1), self.asynchronous.lock("inner", ttl=1):
                time.sleep(1.5)
                await asyncio.sleep(5)
                self.fail()
        await asyncio.sleep(0.1)
        self.assertEqual(asyncio.current_task().cancelling(), 0)

    async def test_cancellation_from_outside_survives_a_loss(self):
        async def block():
            async with self.asynchronous.lock("k", ttl=1):
                try:
                    time.sleep(1.5)
                    await asyncio.sleep(5)
                finally:
                    task.cancel()
                    await asyncio.sleep(0)

        await asyncio.wait([task := asyncio.ensure_future(block())])
        self.assertTrue(task.cancelled())

    async def test_good_block_logs_nothing_and_cancels_nothing(self):
        with self.assertNoLogs("dynamo_elector"):
            async with self.asynchronous.lock("k") as lock:
                pass
            await asyncio.sleep(0.1)
        self.assertRaisesRegex(Lost, "^k was released$", lock.ensure)

    async def test_leader_reports_its_state_and_a_wrong_setting(self):
        leader = self.asynchronous.lead("e", lambda term: term.stopping.wait())
        waiting = asyncio.ensure_future(leader.wait())
        await until(lambda: leader.is_leader)
        self.assertEqual((leader.error, waiting.done()), (None, False))
        await leader.stop()
        await waiting
        self.assertFalse(leader.is_leader)
        leader = self.asynchronous.lead("e", lambda term: term.stopping.wait(), ttl=0.1)
        with self.assertRaisesRegex(ElectorError, "ttl must be"):
            await leader.wait()
        await leader.stop()

    async def test_cancellation_gives_the_lease_back_in_each_phase(self):
        loop, tasks = asyncio.get_running_loop(), []

        async def take(address):
            async with AsyncElector(address).lock("k", ttl=3600):
                pass

        for path in ["/v1/locks", "/renew", "DELETE"]:

            def cancel(request, path=path):
                if path in request:
                    loop.call_soon_threadsafe(tasks[0].cancel)
                time.sleep(0.4)

            with self.subTest(path), relay(self.fleet.path / "relay.sock", self.socket, cancel) as address:
                tasks[:] = [asyncio.ensure_future(take(address))]
                await asyncio.wait(tasks)
                self.assertTrue(tasks[0].cancelled())
                await until(lambda: self.is_free("k"))

    async def test_work_is_cancelled_before_its_next_step_when_the_term_is_lost(self):
        steps, cleaned = [], []

        async def work(term):
            try:
                while not cleaned:
                    steps.append(term._holding.left() > 0)
                    await asyncio.sleep(0.01)
            except asyncio.CancelledError:
                await asyncio.sleep(0.05)
                cleaned.append(term.fencing_token)
                raise

        leader = self.asynchronous.lead("e", work, ttl=1)
        await until(lambda: steps)
        time.sleep(1.5)
        await until(lambda: cleaned)
        await leader.stop()
        self.assertEqual((set(steps), cleaned), ({True}, [1]))

    async def test_cancellation_overtakes_a_step_that_was_already_scheduled(self):
        terms, steps = [], []

        async def work(term):
            terms.append(term)
            time.sleep(1.5)
            await asyncio.sleep(0)
            steps.append(1)

        leader = self.asynchronous.lead("e", work, ttl=1)
        await until(lambda: terms)
        await leader.stop()
        self.assertEqual(steps, [])

    async def test_leader_outlasts_failures_and_stops_without_one(self):
        errors, terms = [asyncio.CancelledError], []

        async def work(term):
            terms.append(term.fencing_token)
            if errors:
                raise errors.pop()
            await term.stopping.wait()

        leader = self.asynchronous.lead("e", work)
        await until(lambda: len(terms) == 2)
        await self.asynchronous.lead("e", work).stop()
        await leader.stop()
        self.assertEqual(terms, [1, 2])
        await until(lambda: "work_ended" in self.history("e"))
        self.assertEqual(self.history("e").count("work_failed"), 1)

    async def test_stop_cancels_deaf_work_and_releases_after_its_end(self):
        began, was_held = asyncio.Event(), []

        async def work(_):
            try:
                began.set()
                await asyncio.sleep(3600)
            finally:
                await asyncio.sleep(0.3)
                was_held.append(self.metric("sidecar_client_leases"))

        leader = self.asynchronous.lead("e", work)
        await began.wait()
        with self.assertLogs("dynamo_elector", "WARNING") as logs:
            await leader.stop(0.1)
        self.assertEqual((was_held, self.metric("sidecar_client_leases")), ([1], 0))
        warnings = [record.getMessage() for record in logs.records]
        self.assertEqual(warnings, ["the work of e has not stopped in 0.1 s, so it is cancelled"])

    async def test_stop_that_is_cancelled_warns_that_it_cancels_the_work(self):
        began = asyncio.Event()

        async def work(_):
            began.set()
            await asyncio.sleep(3600)

        leader = self.asynchronous.lead("e", work)
        await began.wait()

        with self.assertLogs("dynamo_elector", "WARNING") as logs, self.assertRaises(asyncio.TimeoutError):
            await asyncio.wait_for(leader.stop(None), 0.1)
        await leader.wait()
        self.assertRegex(logs.output[0], r"the work of e has not stopped in [\d.]+ s, so it is cancelled")

    async def test_work_that_stops_its_own_leader_is_cancelled_with_a_warning(self):
        async def work(_):
            await leader.stop(0.1)
            await asyncio.sleep(3600)

        with self.assertLogs("dynamo_elector", "WARNING") as logs:
            leader = self.asynchronous.lead("e", work)
            await leader.wait()
        self.assertIn("the work of e has not stopped in 0.1 s, so it is cancelled", logs.output[0])

    async def test_work_that_stops_in_time_causes_no_warning(self):
        leader = self.asynchronous.lead("e", lambda term: term.stopping.wait())
        await until(lambda: leader.is_leader)

        with self.assertNoLogs("dynamo_elector"):
            await leader.stop()

    def test_end_of_the_event_loop_releases_without_a_failure(self):
        script = """
import asyncio
async def main():
    elector, began = AsyncElector("unix:elector.sock"), asyncio.Queue()
    async def work(_):
        began.put_nowait(1)
        await asyncio.sleep(3600)
    async def locked():
        async with elector.lock("k", ttl=3600) as lock:
            await work(lock)
    running = elector.lead("e", work, ttl=3600), asyncio.ensure_future(locked())
    await began.get(), await began.get()
asyncio.run(main())
"""
        self.assertEqual(self.python(script).wait(30), 0)
        self.assertTrue(self.is_free("k"))
        wait_for("the history", lambda: "work_ended" in self.history("e"))

    async def test_mistakes_are_named(self):
        with contextlib.closing(asyncio.sleep(0)) as coroutine:
            self.assertRaisesRegex(TypeError, "async function", self.asynchronous.lead, "e", coroutine)
        self.assertRaisesRegex(TypeError, "not a decorator", self.asynchronous.lock("k"), print)
        with self.assertRaisesRegex(TypeError, "needs `async with`"), self.asynchronous.lock("k"):
            self.fail()
        with self.assertRaisesRegex(TypeError, "needs `async with`"):
            await self.asynchronous.lock("k")
        with self.assertRaisesRegex(TypeError, "needs AsyncElector"):
            async with self.elector.lock("k"):
                self.fail()
        with self.assertLogs("dynamo_elector") as logs, self.elector.lock("k", wait=1):
            self.assertIn("use AsyncElector", logs.output[0])


class OutlivingWork(WithLoop):
    """The remedies of docs/guarantees.md. Each test also shows that the work goes on without its remedy."""

    async def echo_of_child_under_next_holder(self, is_killed):
        with self.assertRaises(Lost):
            async with self.asynchronous.lock("k", wait=20, ttl=2):
                child = await asyncio.create_subprocess_exec("cat", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
                try:
                    time.sleep(2.5)  # loses the lease
                    await child.wait()
                finally:
                    if is_killed and child.returncode is None:
                        child.kill()

        async with self.asynchronous.lock("k", wait=20):
            echo, _ = await child.communicate(b"a step")
        return echo

    async def test_child_that_is_killed_in_finally_does_not_work_under_the_next_holder(self):
        self.assertEqual(await self.echo_of_child_under_next_holder(is_killed=False), b"a step")
        self.assertEqual(await self.echo_of_child_under_next_holder(is_killed=True), b"")

    async def steps_of_thread_under_next_holder(self, end, calls_ensure):
        has_begun, may_go_on, has_ended = threading.Event(), threading.Event(), threading.Event()
        steps = []

        def work(lock):
            try:
                for step in range(3):
                    if calls_ensure:
                        lock.ensure(0.1)
                    steps.append(step)
                    has_begun.set()
                    may_go_on.wait(60)
            finally:
                has_ended.set()

        with self.assertRaises(end):
            async with self.asynchronous.lock("k", wait=20, ttl=2) as lock:
                thread = asyncio.ensure_future(asyncio.to_thread(work, lock))
                await until(has_begun.is_set)
                if end is Lost:
                    time.sleep(2.5)
                await asyncio.wait_for(thread, 20 if end is Lost else 0.1)

        async with self.asynchronous.lock("k", wait=20):
            may_go_on.set()
            await until(has_ended.is_set)
        return steps[1:]

    async def test_thread_that_calls_ensure_begins_no_step_under_the_next_holder(self):
        for end in [Lost, asyncio.TimeoutError]:
            with self.subTest(end.__name__):
                self.assertEqual(await self.steps_of_thread_under_next_holder(end, calls_ensure=False), [1, 2])
                self.assertEqual(await self.steps_of_thread_under_next_holder(end, calls_ensure=True), [])


if __name__ == "__main__":
    unittest.main()
