"""The Python client where its users do not follow the recipe: no block runs without its lock, and none stays held."""

import asyncio
import contextlib
import copy
import enum
import itertools
import logging
import math
import os
import pickle
import re
import signal
import subprocess
import sys
import threading
import time
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from decimal import Decimal
from fractions import Fraction

from fleet import ROOT, SERVE, Fleet, metric, relay, wait_for

sys.path.insert(0, str(ROOT / "clients/python"))
from dynamo_elector import AsyncElector, Busy, Elector, ElectorError, Lost, Unavailable  # noqa: E402


class WithSidecar(unittest.TestCase):
    timing = "aggressive"
    sidecar_options = ""

    def setUp(self):
        self.stack = contextlib.ExitStack()
        self.addCleanup(self.stack.close)
        self.fleet = self.stack.enter_context(Fleet())
        self.fleet.variables["DYNAMO_ELECTOR_TIMING"] = self.timing
        self.sidecar = self.fleet.sidecar("a", f"{SERVE} {self.sidecar_options}")
        self.socket = self.fleet.replica("a") / "elector.sock"
        self.address = f"unix:{self.socket}"
        self.elector = Elector(self.address)
        logging.getLogger("dynamo_elector").addHandler(logging.NullHandler())

    def metric(self, name):
        return metric(self.socket, name)

    def is_free(self, name):
        with contextlib.suppress(Busy), self.elector.lock(name):
            return True
        return False

    def python(self, script):
        """It has an `elector`."""
        script = f"from dynamo_elector import *\nelector = Elector('unix:elector.sock')\n{script}"
        options = {"cwd": self.fleet.replica("a"), "stdout": subprocess.PIPE, "text": True, "start_new_session": True}
        self.fleet.processes.append(process := subprocess.Popen([sys.executable, "-c", script], **options))
        self.stack.callback(process.stdout.close)
        return process


class Blocks(WithSidecar):
    def try_block(self, lock):
        """Whether the block has run."""
        has_run = False
        with contextlib.suppress(Lost), lock:
            has_run = True
        return has_run

    def test_used_lease_runs_no_second_block(self):
        used, released = self.elector.lock("used"), self.elector.lock("released")
        self.assertTrue(self.try_block(used))
        released.release()
        with self.elector.lock("used"), self.elector.lock("released"):
            self.assertEqual([self.try_block(used), self.try_block(released)], [False, False])

    def test_one_of_four_threads_runs_its_block(self):
        lock, barrier, inside = self.elector.lock("k"), threading.Barrier(4), []

        def enter(_):
            barrier.wait()
            with contextlib.suppress(Lost), lock:
                time.sleep(0.2)
                inside.append(self.is_free("k"))

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(enter, range(4)))
        self.assertEqual((inside, self.is_free("k")), ([False], True))

    def test_inner_block_and_copy_do_not_release_the_outer_one(self):
        for name, twin in [("same", lambda lock: lock), ("copy", copy.copy)]:
            with self.subTest(name), self.elector.lock(name) as lock:
                self.assertEqual((self.try_block(twin(lock)), self.is_free(name)), (False, False))

    def test_other_thread_does_not_release_under_a_block(self):
        with self.elector.lock("k") as lock, ThreadPoolExecutor() as threads:
            threads.submit(lock.release).result()
            self.assertEqual((lock.stopping.is_set(), self.is_free("k")), (True, False))
        self.assertTrue(self.is_free("k"))

    def test_lost_lease_runs_no_block(self):
        lock = self.elector.lock("k", ttl=1, watchdog=0.1)
        self.assertTrue(lock.lost.wait(20))
        self.assertFalse(self.try_block(lock))

    def test_lease_does_not_travel_and_an_elector_does(self):
        with pickle.loads(pickle.dumps(self.elector)).lock("k") as lock:
            for travel in [pickle.dumps, copy.deepcopy]:
                self.assertRaisesRegex(TypeError, "only in this process", travel, lock)

    def test_no_number_lets_ensure_pass_for_a_lost_lease(self):
        (lock := self.elector.lock("k")).release()
        for seconds in [-1, math.nan, -math.inf]:
            self.assertRaises(Lost, lock.ensure, seconds)
        self.assertRaisesRegex(ValueError, "watchdog", self.elector.lock, "k", watchdog=math.nan)

    def test_signals_read_the_clock_if_the_keeper_cannot_run(self):
        script = """
import ctypes, sys
sys.setswitchinterval(60)
lock = elector.lock("k", ttl=1)
ctypes.PyDLL(None).usleep(1_200_000)  # keeps the interpreter's lock
print(lock.stopping.is_set(), lock.lost.is_set())
"""
        self.assertEqual(self.python(script).stdout.read(), "True True\n")

    def test_release_that_fails_is_logged(self):
        with self.assertLogs("dynamo_elector") as logs, self.elector.lock("k"):
            self.fleet.kill(self.sidecar)
        self.assertIn("k is not released", logs.output[0])

    def lock_that_another_has_held(self):
        """Only the keeper knows of the loss."""
        lock = self.elector.lock("k", ttl=1, watchdog=0.1)
        wait_for("the next holder", lambda: self.is_free("k"))
        return lock

    def test_release_reports_a_loss_once(self):
        lock = self.lock_that_another_has_held()

        self.assertRaisesRegex(Lost, "k was lost before the work under it had ended", lock.release)
        lock.release()

    def test_release_reports_no_loss_that_the_work_knows_or_that_follows_its_failure(self):
        for name, check in [
            ("ensure", lambda lock: self.assertRaises(Lost, lock.ensure)),
            ("sleep", lambda lock: self.assertFalse(lock.sleep(0))),
            ("lost", lambda lock: self.assertTrue(lock.lost.is_set())),
            ("remaining", lambda lock: self.assertEqual(lock.remaining(), 0)),
        ]:
            with self.subTest(name):
                lock = self.lock_that_another_has_held()
                check(lock)
                lock.release()
        self.lock_that_another_has_held().release(failed=True)

    def test_release_in_a_forked_child_reports_no_loss_and_leaves_the_lock(self):
        process = self.python("""
import os
lock = elector.lock("k")
if not os.fork():
    lock.release()
    os._exit(0)
print(os.wait()[1], lock.sleep(1))
""")
        self.assertEqual((process.stdout.read(), process.wait()), ("0 True\n", 0))

    def test_release_inside_the_block_is_no_error(self):
        with self.elector.lock("k") as lock:
            lock.release()
            self.assertTrue(self.is_free("k"))

    def test_stalled_table_leaves_time_to_finish_and_is_named(self):
        self.fleet.variables["DYNAMO_ELECTOR_TIMING"] = "default"
        self.fleet.sidecar("b")
        lock = Elector(f"unix:{self.fleet.replica('b')}/elector.sock").lock("k")
        with self.fleet.stalled_table():
            self.assertTrue(lock.stopping.wait(30))
            self.assertGreater(lock.remaining(), 0)
            self.assertTrue(lock.lost.wait(30))
        self.assertRaisesRegex(Lost, "table", lock.ensure)

    def test_relative_socket_outlasts_chdir(self):
        script = "import os\nwith elector.lock('k', ttl=1) as lock:\n    os.chdir('/')\n    print(lock.sleep(1.5))"
        self.assertEqual(self.python(script).stdout.read(), "True\n")


class Arguments(WithSidecar):
    def test_wait_of_none_or_true_has_no_limit(self):
        for wait in [None, True]:
            threading.Timer(1.3, self.elector.lock("k").release).start()
            self.elector.lock("k", wait=wait).release()

    def test_each_time_may_be_a_timedelta(self):
        short, long = timedelta(milliseconds=50), timedelta(seconds=2)
        with Elector(self.address, settle=short).lock("k", wait=long, ttl=long, watchdog=long) as lock:
            lock.ensure(short)
            self.assertRaisesRegex(Lost, "certain for only", lock.ensure, long)
            self.assertEqual((lock.sleep(short), lock.stopping.wait(short)), (True, False))
        self.elector.lead("e", lambda term: term.stopping.wait(), ttl=long).stop(long)

    def test_negative_sleep_does_not_trip_the_watchdog(self):
        def sleep_on_thread(name, duration):
            with self.elector.lock(name, watchdog=600) as lock:
                self.assertTrue(lock.sleep(duration))
                lock._holding.check_watchdog()  # as the keeper does before its next renewal

        async def sleep_in_task(name, duration):
            async with AsyncElector(self.address).lock(name, watchdog=600) as lock:
                self.assertTrue(await lock.sleep(duration))
                lock._holding.check_watchdog()

        for number, duration in enumerate([-1200, timedelta(hours=-1), -math.inf]):
            with self.subTest("threads", duration=duration):
                sleep_on_thread(f"thread{number}", duration)
            with self.subTest("asyncio", duration=duration):
                asyncio.run(sleep_in_task(f"task{number}", duration))

    def test_wrong_arguments_are_refused_before_any_request(self):
        nowhere = Elector("unix:/nowhere/elector.sock")
        for name in [["a", "b"], ("a", "b"), {"a"}, None, object(), lambda: None, iter("ab")]:
            self.assertRaisesRegex(TypeError, "name must be one string", nowhere.lock, name)
        for option in ["wait", "ttl", "watchdog"]:
            self.assertRaisesRegex(TypeError, f"{option} must be a number", nowhere.lock, "k", **{option: "5s"})
        self.assertRaisesRegex(TypeError, "settle must be a number", Elector, settle="5s")
        self.assertRaisesRegex(TypeError, "address must be a string", Elector, self.socket)
        self.assertRaisesRegex(TypeError, "must take the term", nowhere.lead, "e", lambda: None)

    def test_numbers_and_uuids_stay_names(self):
        for name, text in [(7, "7"), (b"k", "k"), (uuid.UUID(int=1), str(uuid.UUID(int=1))), ("k at 0x1", "k at 0x1")]:
            with self.elector.lock(name) as lock:
                self.assertEqual(lock.name, text)

    def test_name_that_may_print_unlike_an_equal_value_is_refused(self):
        class Masked(str):
            def __str__(self):
                return "masked"

        class Record:
            def __str__(self):
                return "customer/7"

        for name in [
            enum.Enum("Job", {"PAYOUT": "payout"}, type=str).PAYOUT,
            enum.Enum("Tenant", {"FIRST": 1}, type=int).FIRST,
            enum.Flag("Access", {"READ": 1}, type=int).READ,
            Masked("payout"),
            Record(),
            True,
            7.0,
            Decimal("7"),
            Fraction(7),
            datetime(2030, 1, 1),
            bytearray(b"k"),
        ]:
            with self.subTest(repr(name)):
                self.assertRaisesRegex(TypeError, "Convert it", self.elector.lock, name)
                self.assertRaisesRegex(TypeError, "Convert it", AsyncElector(self.address).term, name)

    def test_name_with_the_plain_text_of_its_value_keeps_that_text(self):
        for name, text in [
            ("7.0", "7.0"),
            (0, "0"),
            (-70, "-70"),
            (2**70, "1180591620717411303424"),
            (enum.StrEnum("Job", {"PAYOUT": "payout"}).PAYOUT, "payout"),
            (enum.IntEnum("Tenant", {"FIRST": 1}).FIRST, "1"),
        ]:
            with self.subTest(text), self.elector.lock(name) as lock:
                self.assertEqual(lock.name, text)

    def test_decorator_is_refused_and_holds_nothing(self):
        decorator = self.elector.lock("k")
        self.assertRaisesRegex(TypeError, "not a decorator", decorator, print)
        self.assertTrue(self.is_free("k"))

    def test_short_wait_gets_each_free_lock(self):
        for number, wait in enumerate([0.001, 0.002, 0.005, 0.01, 0.02] * 4):
            self.elector.lock(f"k{number}", wait=wait).release()

    def test_contention_release_and_loss_have_different_texts(self):
        with self.assertNoLogs("dynamo_elector"), self.elector.lock("k") as lock:
            self.assertRaisesRegex(Busy, "^k is busy: .*held by", self.elector.lock, "k")
        self.assertRaisesRegex(Lost, "^k was released$", lock.ensure)
        lock = self.elector.lock("k", ttl=1)
        with self.assertLogs("dynamo_elector") as logs:
            self.fleet.kill(self.sidecar)
            wait_for("the warning", lambda: "k is lost: no answer from" in str(logs.output), 10)
        self.assertRaisesRegex(Lost, "^k is lost: no answer from", lock.ensure)


class Forks(WithSidecar):
    def fork_at(self, kind, path, number):
        """While the answer to that request is on its way. Returns the output."""
        self.fleet.sidecar(replica := f"{kind}{len(path)}{number}")
        folder, seen, is_due, has_forked = self.fleet.replica(replica), [], threading.Event(), threading.Event()

        def before_answer(request):
            if "/v1/locks" in request:
                time.sleep(0.4)  # After such a wait, the client renews before it uses the lease.
            if path in request:
                seen.append(request)
                if len(seen) == number:
                    is_due.set()
                    has_forked.wait(30)

        with relay(folder / "relay.sock", folder / "elector.sock", before_answer) as address:
            words, variables = [sys.executable, ROOT / "clients/tests/forks.py", kind, address], {"PYTHONPATH": folder}
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            with subprocess.Popen(words, env=os.environ | variables, **pipes) as process:
                self.assertTrue(is_due.wait(30))
                process.stdin.close()
                self.assertEqual(process.stdout.readline(), "forked\n")
                has_forked.set()
                return process.stdout.read()

    def test_lease_is_valid_only_in_the_process_that_asked(self):
        for kind, moment in itertools.product(["gevent", "threads"], [("/v1/locks", 1), ("/renew", 1), ("/renew", 2)]):
            with self.subTest(kind=kind, moment=moment):
                self.fleet.variables["DYNAMO_ELECTOR_EMBEDDED"] += "2"
                self.assertEqual(self.fork_at(kind, *moment), "child False\nparent 1\n")

    def test_fork_that_bypasses_python_has_no_lease(self):
        script = """
import ctypes, os
lock = elector.lock("k")
if not ctypes.PyDLL(None).fork():
    print(lock.remaining(), flush=True)
    os._exit(0)
os.wait()
"""
        self.assertEqual(self.python(script).stdout.read(), "0.0\n")

    def test_forked_child_of_gevent_does_not_campaign(self):
        script = """
from gevent import monkey; monkey.patch_all()
import os, time
terms = []
def work(term):
    terms.append(os.getpid())
    while term.sleep(0.05): pass
leader = elector.lead("e", work)
while not terms: time.sleep(0.01)
if not os.fork():
    time.sleep(4)
    print(os.getpid() in terms, flush=True)
    os._exit(0)
leader.stop()
os.wait()
"""
        self.assertEqual(self.python(script).stdout.read(), "False\n")


class Cancellations(WithSidecar):
    def test_grant_that_crosses_an_interrupt_is_given_back(self):
        def interrupt(request):
            if "/v1/locks" in request:
                os.kill(os.getpid(), signal.SIGINT)
                time.sleep(0.3)

        with relay(self.fleet.path / "relay.sock", self.socket, interrupt) as address:
            self.assertRaises(KeyboardInterrupt, Elector(address).lock, "k", ttl=3600)
            wait_for("the release", lambda: self.is_free("k"), 10)

    def test_timeouts_of_gevent_leave_nothing_held(self):
        script = """
from gevent import monkey; monkey.patch_all()
import gevent, random, time
for number in range(200):
    with gevent.Timeout(random.uniform(0, 0.01), False), elector.lock(f"k{number}", ttl=3600):
        pass
print(flush=True)
time.sleep(3600)
"""
        self.assertEqual(self.python(script).stdout.readline(), "\n")
        wait_for("the last release", lambda: self.metric("sidecar_client_leases") == 0)

    def test_lease_of_a_cancelled_thread_ends(self):
        async def give_up():
            with self.elector.lock("k"), self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(asyncio.to_thread(self.elector.lock, "k", wait=20, ttl=3600), 0.5)

        asyncio.run(give_up())
        wait_for("the release", lambda: self.is_free("k"), 10)

    def test_interrupt_before_the_first_instruction_of_exit_releases(self):
        def interrupt(frame, *_):
            if frame.f_code.co_name.strip("_") == "exit":
                raise KeyboardInterrupt

        with self.assertRaises(KeyboardInterrupt), self.elector.lock("k", ttl=3600) as lock:
            sys.settrace(interrupt)
        wait_for("the release", lambda: self.is_free("k"), 10)
        self.assertTrue(lock.lost.is_set())

    def test_interrupt_at_each_call_arrives_as_itself_and_releases(self):
        """Python runs signal handlers when a function begins, and when a call of C code has returned."""
        script = """
import itertools, logging, sys, time
logging.disable(logging.WARNING)
sys.unraisablehook = lambda _: None  # An interrupt in a finalizer is only printed.
def interrupt(_frame, event, _argument):
    global countdown
    if event in ("call", "c_return") and (countdown := countdown - 1) == 0:
        raise KeyboardInterrupt
for number in itertools.count(1):
    countdown = number
    try:
        sys.setprofile(interrupt)
        with elector.lock(f"k{number}", ttl=3600) as lock:
            pass
        sys.setprofile(None)
    except KeyboardInterrupt:
        pass
    if countdown > 0:
        break
while len(sys._current_frames()) > 1:  # until all keepers have ended
    time.sleep(0.1)
print(number)
"""
        process = self.python(script)
        self.assertEqual(process.wait(120), 0)
        self.assertGreater(int(process.stdout.read()), 100)
        wait_for("the last release", lambda: self.metric("sidecar_client_leases") == 0)

    def test_signal_alone_keeps_its_lease(self):
        stopping = self.elector.lock("k").stopping
        self.assertEqual((stopping.wait(0.3), self.is_free("k")), (False, False))


class Leaders(WithSidecar):
    def test_no_exception_ends_the_campaigns(self):
        errors = [asyncio.CancelledError, SystemExit]

        def work(term):
            if errors:
                raise errors.pop()
            has_led.set()
            term.stopping.wait()

        has_led = threading.Event()
        self.stack.callback(self.elector.lead("e", work).stop)
        self.assertTrue(has_led.wait(30))

    def test_work_that_would_never_run_is_refused(self):
        async def coroutine(_): ...

        def generator(_):
            yield

        for work in [coroutine, generator]:
            self.assertRaisesRegex(TypeError, "AsyncElector", self.elector.lead, "e", work)

    def test_annotations_of_the_work_may_be_for_type_checkers_only(self):
        def missing_name(term: Unknown): ...  # noqa: F821

        def missing_attribute(term: os.Unknown): ...

        def wrong_operand(term: "Lease" | None): ...  # noqa: F821, UP037

        for work in [missing_name, missing_attribute, wrong_operand]:
            self.elector.lead("e", work).stop()

    def test_work_that_only_starts_something_is_told_of(self):
        with self.assertLogs("dynamo_elector") as logs:
            for name, start_up in [("e", 0), ("slow", 0.3)]:
                terms = []
                leader = self.elector.lead(name, lambda term, at=terms, s=start_up: (at.append(term), time.sleep(s)))
                wait_for("two whole terms", lambda terms=terms: len(terms) > 2)
                leader.stop()
                self.assertEqual(sum(f"of {name} returned immediately" in line for line in logs.output), 1)

    def test_leader_reports_whether_it_leads_and_when_it_has_ended(self):
        first = self.elector.lead("e", lambda term: term.stopping.wait())
        wait_for("the first term", lambda: first.is_leader)
        second = self.elector.lead("e", lambda term: term.stopping.wait())
        self.stack.callback(second.stop)
        self.assertEqual((second.wait(0.3), second.is_leader, second.error), (False, False, None))
        threading.Timer(0.1, first.stop).start()
        self.assertEqual((first.wait(), first.is_leader), (True, False))
        wait_for("the second term", lambda: second.is_leader)

    def test_outage_is_reported_but_not_raised(self):
        self.fleet.kill(self.sidecar)
        leader = self.elector.lead("e", lambda term: term.stopping.wait())
        self.stack.callback(leader.stop)
        wait_for("the error", lambda: isinstance(leader.error, Unavailable))
        self.assertFalse(leader.wait(0.3))
        self.fleet.sidecar("a")
        wait_for("the term", lambda: leader.is_leader and leader.error is None)

    def test_wrong_setting_is_raised_by_wait(self):
        leader = self.elector.lead("e", lambda term: term.stopping.wait(), ttl=0.1)
        self.stack.callback(leader.stop)
        self.assertRaisesRegex(ElectorError, "ttl must be", leader.wait, 20)

    def test_stop_that_the_work_ignores_is_logged_and_keeps_the_term(self):
        began, end = threading.Event(), threading.Event()
        leader = self.elector.lead("e", lambda _: (began.set(), end.wait()))
        self.assertTrue(began.wait(30))
        with self.assertLogs("dynamo_elector"):
            leader.stop(0.1)
        self.assertRaises(Busy, self.elector.term, "e")
        end.set()
        leader.stop()

    def test_stopped_follower_wins_no_term(self):
        with self.elector.term("e", wait=20):
            follower = self.elector.lead("e", lambda _: None)
            time.sleep(0.3)
            follower.stop()
        with self.elector.term("e", wait=20) as term:
            self.assertEqual(term.fencing_token, 2)

    def test_clean_exit_is_no_failure(self):
        script = """
import multiprocessing, sys, threading
def main():
    has_led = threading.Event()
    elector.lead("child", lambda term: (has_led.set(), term.stopping.wait()), ttl=3600)
    has_led.wait()
process = multiprocessing.get_context("fork").Process(target=main)
process.start()
process.join()
with elector.term("exit", wait=20):
    sys.exit(0)
"""
        self.assertEqual(self.python(script).wait(), 0)
        for name in ["child", "exit"]:
            wait_for(name, lambda name=name: "work_ended" in self.fleet.run("history", name, "--json").stdout, 10)


def printed_loop():
    """The loop of docs/guarantees.md that waits for a child process."""
    [loop] = re.findall(r"`(while child\..*?)`", (ROOT / "docs/guarantees.md").read_text())
    return loop


def wait_then_kill(child, lease, waiting):
    """Runs the code `waiting`, kills the child if it still runs, and returns the child's exit status."""
    try:
        exec(waiting, {"child": child, "lease": lease, "time": time})
    finally:
        child.kill()
    return child.wait()


class ChildOfSynchronousWork(WithSidecar):
    """The remedy of docs/guarantees.md, as printed. Under `wait()`, the child outlives a lost lease."""

    timing = "default"
    sidecar_options = "--drain 2s"

    def hand_off(self):
        self.fleet.start("operator", "dynamo-elector", "resign", "e")

    def kill_sidecar(self):
        self.fleet.kill(self.sidecar)

    def end_term_under_child(self, waiting, end_term):
        """Returns what the child echoes under the next leader, and the error that has ended the term's block."""
        children = []

        def work():
            with self.elector.term("e", wait=20) as lease:
                child = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
                children.append(child)
                wait_then_kill(child, lease, waiting)

        self.fleet.sidecar("b")
        next_elector = Elector(f"unix:{self.fleet.replica('b')}/elector.sock")
        working = self.stack.enter_context(ThreadPoolExecutor()).submit(work)
        [child] = wait_for("the child", lambda: children)
        self.addCleanup(child.kill)

        end_term()
        with next_elector.term("e", wait=60):
            echo, _ = child.communicate(b"a step")

        return echo, working.exception()

    def test_loop_ends_the_child_and_raises_at_a_handoff(self):
        echo, error = self.end_term_under_child(printed_loop(), self.hand_off)
        self.assertEqual(echo, b"")
        self.assertIsInstance(error, Lost)

    def test_loop_ends_the_child_and_raises_if_the_sidecar_dies(self):
        echo, error = self.end_term_under_child(printed_loop(), self.kill_sidecar)
        self.assertEqual(echo, b"")
        self.assertIsInstance(error, Lost)

    def test_wait_leaves_the_child_if_the_sidecar_dies(self):
        echo, error = self.end_term_under_child("child.wait()", self.kill_sidecar)
        self.assertEqual(echo, b"a step")
        self.assertIsInstance(error, Lost)

    def test_loop_lets_the_child_finish_in_a_deploy(self):
        has_begun = threading.Event()
        statuses = []

        def work(term):
            has_begun.set()
            term.stopping.wait()
            child = subprocess.Popen(["sleep", "0.5"])
            statuses.append(wait_then_kill(child, term, printed_loop()))

        leader = self.elector.lead("e", work)
        wait_for("the work", has_begun.is_set)

        leader.stop(30)

        self.assertEqual(statuses, [0])


class ChildOfSynchronousWorkInAnOutage(WithSidecar):
    def does_child_survive_outage(self, name):
        """The outage ends when the lease is certain for less than 0.8 s."""
        pool = self.stack.enter_context(ThreadPoolExecutor())
        with contextlib.suppress(Lost), self.elector.term(name, wait=20) as lease:
            with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
                waiting = pool.submit(wait_then_kill, child, lease, printed_loop())

                with self.fleet.stalled_table():
                    wait_for("the last second of the lease", lambda: lease.remaining() < 0.8)
                wait_for("a renewal or the loss", lambda: lease.remaining() > 1 or lease.lost.is_set())

            return waiting.result() == 0
        return False

    def test_loop_keeps_the_child_in_an_outage_that_the_lease_survives(self):
        # On a busy host the renewal can come too late, so the test has several attempts.
        attempts = (self.does_child_survive_outage(f"e{attempt}") for attempt in range(10))
        self.assertTrue(any(attempts), "the child was killed in each attempt")


if __name__ == "__main__":
    unittest.main()
