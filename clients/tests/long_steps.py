"""Leaders whose step outlasts their promise and their ttl, through handoffs, pauses, deploys and exits.

usage: long_steps.py [TEXT…]    runs the cases whose names contain one of the texts
All processes of a case write to one ledger. The cases mostly wait, so they run concurrently.
"""

import functools
import itertools
import json
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from fleet import PROGRAM, wait_for
from python_scripts import GEVENT, PRELUDE, new_fleet, report

#: In seconds. It outlasts the 25 s for which a handoff extends the promise, plus the ttl.
STEP = 40
#: Longer than any promise of the default lease, and than the default wait of `stop`.
SHORT_STEP = 14
#: How long a case waits for anything.
PATIENCE = 120
SIDECARS = ["own", "shared"]

# Each program runs WORK in the first term, and only waits in later terms.

THREADS = """
import signal
def work(term):
    if term.fencing_token > 1:
        say('next'); term.stopping.wait(); return
    say('begin')
    try:
        WORK
    finally: say('end')
leader = Elector(ADDRESS).lead('k', work, OPTIONS)
"""
UNTIL_SIGTERM = """
signal.signal(signal.SIGTERM, lambda *_: leader.stop())
leader.wait()
"""
ASYNCIO = """
import signal
async def finish(step):
    task = asyncio.ensure_future(step)
    try: await asyncio.shield(task)
    finally: await task
async def work(term):
    if term.fencing_token > 1:
        say('next'); await term.stopping.wait(); return
    say('begin')
    try:
        WORK
    finally: say('end')
async def main():
    leader = AsyncElector(ADDRESS).lead('k', work, OPTIONS)
    terminated = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminated.set)
    await terminated.wait()
    await leader.stop(25)
asyncio.run(main())
"""
NODE = """
import { writeSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { Elector } from "./dynamo-elector.mjs";
const say = (line) => writeSync(1, line + "\\n");
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
const leader = new Elector(ADDRESS).lead("k", { OPTIONS }, async (term) => {
  if (term.fencingToken > 1) return say("next"), term.sleep(Infinity);
  say("begin");
  try { WORK } finally { say("end"); }
});
process.on("SIGTERM", leader.stop);
"""
PROGRAMS = {"threads": PRELUDE + THREADS + UNTIL_SIGTERM, "asyncio": PRELUDE + ASYNCIO, "node": NODE}

#: Steps that nothing interrupts, and that let the client renew.
WAITING_STEPS = {
    "threads": f"time.sleep({STEP})",
    "asyncio": f"await finish(asyncio.sleep({STEP}))",
    "node": f"await delay({STEP}_000);",
}
#: Steps that block the interpreter or the event loop.
BLOCKING_STEPS = {"threads": f"hang({STEP})", "asyncio": f"time.sleep({STEP})", "node": f"block({STEP}_000);"}


def ledger(fleet):
    return (fleet.path / "ledger").read_text().splitlines()


def wait_for_entry(fleet, entry):
    wait_for(f"`{entry}` in the ledger", lambda: entry in ledger(fleet), PATIENCE)


def start(fleet, replica, source, work="pass", address="", options=""):
    for name, value in {"WORK": work, "ADDRESS": address, "OPTIONS": options}.items():
        source = source.replace(name, value)
    program = ["node", "--input-type=module", "-e"] if "dynamo-elector.mjs" in source else [sys.executable, "-c"]
    return fleet.start(replica, *program, source, output="../ledger")


def address_of(fleet, sidecar):
    """The first argument of an elector of the replica `a`. Starts a shared sidecar."""
    if sidecar == "own":
        return ""
    fleet.sidecar("a")
    return "'unix:elector.sock'"


def settling(fleet, sidecar, settle):
    """The arguments of a Python elector whose leases end with its process."""
    return f"{address_of(fleet, sidecar) or None}, settle={settle}"


def start_standby(fleet):
    start(fleet, "b", PROGRAMS["threads"])


def operate(fleet, *words):
    return fleet.start("operator", PROGRAM, *words)


def wait_for_end_reason(fleet, token=1):
    """Returns why the term with this fencing token has ended."""

    def read():
        terms = json.loads(fleet.run("history", "k", "--json").stdout)["terms"]
        return next(term["end_reason"] for term in terms if term["fencing_token"] == token)

    return wait_for("the history", read)


# The events. Each gets the processes of the leader's replica.


def handoff(fleet, _processes):
    operate(fleet, "hand-off", "k")


def pause(fleet, _processes):
    assert operate(fleet, "pause", "k", "--yes").wait(PATIENCE) == 0
    assert ledger(fleet) == ["begin", "end"], f"`pause` has reported that the work has stopped: {ledger(fleet)}"
    assert operate(fleet, "resume", "k").wait(PATIENCE) == 0


def deploy(_fleet, processes):
    for process in processes:
        process.terminate()
    assert [process.wait(PATIENCE) for process in processes] == [0] * len(processes)


def nothing(_fleet, _processes):
    pass


def no_leader_starts_beside_a_step(client, kind, sidecar, event):
    step = {"waiting": WAITING_STEPS, "blocking": BLOCKING_STEPS}[kind][client]
    with new_fleet() as fleet:
        start(fleet, "a", PROGRAMS[client], step, address_of(fleet, sidecar))
        processes = list(fleet.processes)
        wait_for_entry(fleet, "begin")
        start_standby(fleet)

        event(fleet, processes)

        wait_for_entry(fleet, "next")
        assert ledger(fleet)[:3] == ["begin", "end", "next"], ledger(fleet)
        # asyncio cancels the work.
        if client != "asyncio":
            log = (fleet.replica("a") / "log").read_text()
            assert "k is lost" not in log and "Lost" not in log, log


#: Steps that the end of the promise interrupts.
CANCELLABLE_STEPS = {
    "threads": f"term.lost.wait({SHORT_STEP}); term.ensure(); say('done')",
    "asyncio": f"await asyncio.sleep({SHORT_STEP}); say('done')",
    "node": f"await delay({SHORT_STEP}_000, null, {{ signal: term.lost }}); say('done');",
}


def operator_cancels_no_step_that_a_deploy_lets_finish(client, sidecar, verb):
    """The step begins with the request to stop, so all of it is in the drain."""
    until_stop = {"threads": "term.stopping.wait()", "asyncio": "await term.stopping.wait()"}
    work = f"{until_stop.get(client, 'await term.sleep(Infinity)')}; {CANCELLABLE_STEPS[client]}"
    with new_fleet() as fleet:
        start(fleet, "a", PROGRAMS[client], work, address_of(fleet, sidecar))
        wait_for_entry(fleet, "begin")

        operate(fleet, *{"handoff": ["hand-off", "k"], "pause": ["pause", "k", "--yes"]}[verb])

        wait_for_entry(fleet, "end")
        assert ledger(fleet)[:3] == ["begin", "done", "end"], ledger(fleet)


def default_wait_outlasts_a_slow_handoff(*words):
    with new_fleet() as fleet:
        start(fleet, "a", PROGRAMS["threads"], "term.stopping.wait(); time.sleep(32)")
        wait_for_entry(fleet, "begin")
        fleet.sidecar("b", "dynamo-elector serve k --id b --listen unix:elector.sock")

        status = operate(fleet, *words).wait(PATIENCE)

        assert status == 0, status


# Work that must still hand off, although it does not watch `stopping`

#: The client, the work and its options.
UNCOOPERATIVE = {
    "threads ensure": ("threads", "while True: term.ensure(); time.sleep(0.1)", ""),
    "threads lost": ("threads", "term.lost.wait()", ""),
    "asyncio cancellation": ("asyncio", "await asyncio.sleep(3600)", ""),
    "node ensure": ("node", "for (;; await delay(100)) term.ensure();", ""),
    "node lost": ("node", "await delay(3_600_000, null, { signal: term.lost });", ""),
    "threads swallowing": (
        "threads",
        "while True:\n            try: time.sleep(0.1); term.ensure()\n            except Lost: pass",
        "watchdog=5",
    ),
    "node swallowing": ("node", "for (;; await delay(100)) try { term.ensure(); } catch {}", "watchdogMs: 5000"),
}


def work_hands_off(form, sidecar):
    client, work, options = UNCOOPERATIVE[form]
    with new_fleet() as fleet:
        start(fleet, "a", PROGRAMS[client], work, address_of(fleet, sidecar), options)
        wait_for_entry(fleet, "begin")
        start_standby(fleet)

        handoff(fleet, [])
        asked_at = time.monotonic()

        wait_for_entry(fleet, "next")
        print(f"{form}, {sidecar}: the next leader works {time.monotonic() - asked_at:.1f} s after the request")


def suspended_leader_is_replaced(client, event):
    with new_fleet() as fleet:
        leader = start(fleet, "a", PROGRAMS[client], "block(3e6);" if client == "node" else "hang(3000)")
        wait_for_entry(fleet, "begin")
        start_standby(fleet)

        event(fleet, [])
        leader.send_signal(signal.SIGSTOP)
        stopped_at = time.monotonic()

        wait_for_entry(fleet, "next")
        print(f"{client}, {event.__name__}: a suspended leader is replaced after {time.monotonic() - stopped_at:.1f} s")


def killed_leader_is_replaced_and_has_failed(sidecar, settle):
    """Both clients are on one machine, so with a shared sidecar no other machine can go first."""
    with new_fleet() as fleet:
        arguments = settling(fleet, sidecar, settle)
        leader = start(fleet, "a", PROGRAMS["threads"], "term.stopping.wait()", arguments)
        wait_for_entry(fleet, "begin")
        start(fleet, "a", PROGRAMS["threads"], address=arguments)
        time.sleep(3)  # for the standby to begin its wait

        leader.kill()
        killed_at = time.monotonic()

        wait_for_entry(fleet, "next")
        print(f"{sidecar}, settle={settle}: a killed leader is replaced after {time.monotonic() - killed_at:.1f} s")
        assert wait_for_end_reason(fleet) == "work_failed"


def term_without_a_block_hands_off(rest, expected):
    script = f"term = Elector().term('k', wait=60); say('begin')\n{rest}\ntime.sleep(3600)"
    with new_fleet() as fleet:
        start(fleet, "a", PRELUDE + script)
        wait_for_entry(fleet, "begin")
        start_standby(fleet)

        handoff(fleet, [])

        wait_for_entry(fleet, "next")
        assert ledger(fleet)[: len(expected)] == expected, ledger(fleet)


#: What a script does with its term, and how the ledger begins.
WITHOUT_A_BLOCK = {
    "cleans up": (f"term.stopping.wait(); time.sleep({STEP}); say('end'); term.release()", ["begin", "end", "next"]),
    "never releases": ("term.lost.wait()", ["begin", "next"]),
    "asks again": ("term.stopping.wait(); term = Elector().term('k', wait=None); say('next')", ["begin", "next"]),
}

# The exit of Python

REPORT_REMAINING = (
    "report = lambda: [(term.remaining(), time.sleep(0.2)) for _ in range(9999)]; "
    "__import__('threading').Thread(target=report, daemon=True).start()"
)
IGNORED_CHECK = "with __import__('contextlib').suppress(Exception): time.sleep(1); term.ensure()"
INTERRUPTED_STOP = """
signal.signal(signal.SIGALRM, signal.default_int_handler); signal.alarm(3)
try: leader.stop()
except KeyboardInterrupt: pass
"""
#: The leader's work, what the main thread does once the work has begun, and whether the exit waits for the work.
EXITS = {
    "sleep": (f"while term.sleep(0): say('step'); time.sleep({STEP})", "", True),
    "stop": (f"while term.sleep(0): say('step'); time.sleep({STEP})", "leader.stop()", True),
    "lost": (f"while not term.lost.is_set(): say('step'); time.sleep({STEP})", "", True),
    "lost beside sleep": ("say('step')\n        while not term.lost.is_set(): time.sleep(1); term.sleep(1)", "", True),
    "ensure beside sleep": ("say('step')\n        while True: term.ensure(); time.sleep(1); term.sleep(0)", "", True),
    "short steps with ensure": ("say('step')\n        while True: term.ensure(); time.sleep(3)", "", True),
    "short steps with remaining": ("say('step')\n        while term.remaining(): time.sleep(3)", "", True),
    "watchdog": ("while term.sleep(0): say('step'); time.sleep(75)", "", True),
    "stop without a limit": ("while term.sleep(0): say('step'); time.sleep(75)", "leader.stop(None)", True),
    "stop with a timeout": ("while term.sleep(0): say('step'); time.sleep(3600)", "leader.stop(10)", False),
    "Ctrl-C during stop": ("while term.sleep(0): say('step'); time.sleep(3600)", INTERRUPTED_STOP, False),
    "no check": ("while True: say('step'); time.sleep(3600)", "", False),
    "only ensure": ("while True: term.ensure(); say('step'); time.sleep(3600)", "", False),
    "ignores a failed check": (f"say('step')\n        while True:\n            {IGNORED_CHECK}", "", False),
    "polls remaining for ever": ("say('step')\n        while True: term.remaining(); time.sleep(1)", "", False),
    "only another thread reads remaining": (f"{REPORT_REMAINING}; say('step'); time.sleep(3600)", "", False),
}


def exit_waits_for_work_that_listens(form):
    work, ending, is_awaited = EXITS[form]
    main = f"while 'step' not in open('../ledger').read(): time.sleep(0.05)\n{ending}"
    with new_fleet() as fleet:
        options = "watchdog=600" if form == "watchdog" else ""
        leader = start(fleet, "a", PRELUDE + THREADS + main, work, options=options)

        assert leader.wait(PATIENCE) == 0

        assert ledger(fleet) == ["begin", "step"] + ["end"] * is_awaited, ledger(fleet)
        # A wait that runs out would have failed the term.
        assert wait_for_end_reason(fleet) != "work_failed"


#: What the work does when the main thread ends.
WORK_AT_EXIT = {
    "sleeps": "say('step'); term.sleep(3600)",
    "blocks": "while term.sleep(0): say('step'); __import__('queue').Queue().get()",
    "is in a step": f"while term.sleep(0): say('step'); term.stopping.wait(); time.sleep({SHORT_STEP})",
}
#: How the main thread ends, and the exit status of the process.
ENDS_OF_MAIN = {
    "raises": ("raise KeyError", 1),
    "exits": ("exit()", 0),
    "exits at SIGTERM": ("signal.signal(signal.SIGTERM, lambda *_: exit()); signal.raise_signal(signal.SIGTERM)", 0),
    "dies of SIGTERM": ("signal.raise_signal(signal.SIGTERM)", -signal.SIGTERM),
}
UNTIL_GO = "while not os.path.exists('go'): time.sleep(0.05)\n"


def leader_is_replaced_after_its_main_thread(end, work, sidecar):
    ending, expected_status = ENDS_OF_MAIN[end]
    is_killed = expected_status < 0
    with new_fleet() as fleet:
        source = PRELUDE + THREADS + UNTIL_GO + ending
        leader = start(fleet, "a", source, WORK_AT_EXIT[work], address_of(fleet, sidecar))
        wait_for_entry(fleet, "step")
        start_standby(fleet)

        (fleet.replica("a") / "go").touch()
        ended_at = time.monotonic()

        wait_for_entry(fleet, "next")
        delay = time.monotonic() - ended_at
        reason = wait_for_end_reason(fleet)
        print(f"main {end}, work {work}, {sidecar}: replaced after {delay:.1f} s, {reason}")
        assert leader.wait(PATIENCE) == expected_status, leader.returncode
        is_cut = is_killed or work == "blocks"
        assert ledger(fleet) == ["begin", "step"] + ["end"] * (not is_cut) + ["next"], ledger(fleet)
        assert (reason == "work_failed") == (is_cut or end == "raises"), reason
        log = (fleet.replica("a") / "log").read_text()
        assert log.count("the exit cuts the work of k short") == (is_cut and not is_killed), log


def exit_does_not_wait_a_minute_for_work_that_only_checks():
    """The work checks once after the stop, and then blocks, like the consumer of an empty queue."""
    work = "say('step'); time.sleep(5); term.ensure(); time.sleep(3600)"
    main = "while 'step' not in open('../ledger').read(): time.sleep(0.05)"
    with new_fleet() as fleet:
        leader = start(fleet, "a", PRELUDE + THREADS + main, work)
        wait_for_entry(fleet, "step")

        assert leader.wait(60) == 0

        assert wait_for_end_reason(fleet) == "work_failed"


def exception_after_a_stop_does_not_fail_a_long_step():
    main = "while 'step' not in open('../ledger').read(): time.sleep(0.05)\ntry: raise KeyError\nfinally: leader.stop()"
    with new_fleet() as fleet:
        assert start(fleet, "a", PRELUDE + THREADS + main, WORK_AT_EXIT["is in a step"]).wait(PATIENCE) == 1

        assert ledger(fleet) == ["begin", "step", "end"], ledger(fleet)
        assert wait_for_end_reason(fleet) != "work_failed"


def exit_handler_runs_before_the_stop_of_an_earlier_leader():
    """Each work returns only after the handler that was registered behind its leader."""
    script = """
import atexit, threading
elected = threading.Barrier(3)
for name in 'ab':
    woken = threading.Event()
    def work(term, woken=woken): elected.wait(); woken.wait()
    Elector().lead(name, work)
    atexit.register(woken.set)
elected.wait()
"""
    with new_fleet() as fleet:
        assert start(fleet, "a", PRELUDE + script).wait(PATIENCE) == 0

        log = (fleet.replica("a") / "log").read_text()
        assert "has not stopped" not in log, log


ASYNC_MAIN = """
async def main():
    elected = asyncio.Event()
    async def work(term): elected.set(); await term.stopping.wait()
    leader = AsyncElector(ADDRESS).lead('k', work)
    await elected.wait()
    WORK
"""
STOP_AFTER_SIGNAL = """import signal; signal.signal(signal.SIGALRM, lambda *_: 1 / 0); signal.alarm(1)
    try: await asyncio.sleep(3600)
    finally: await leader.stop()"""
CATCHING_RUNNER = "try: asyncio.run(main())\nexcept ZeroDivisionError: pass"
#: How the main coroutine ends, the code that runs it, and whether the term has failed.
ENDS_OF_EVENT_LOOP = {
    "raises": ("raise KeyError", "asyncio.run(main())", True),
    "raises under uvloop": ("raise KeyError", "import uvloop; uvloop.run(main())", True),
    "exits": ("raise SystemExit", "asyncio.run(main())", False),
    "stops when a signal handler raises": (STOP_AFTER_SIGNAL, CATCHING_RUNNER, False),
    "returns inside except": ("pass", "try: import absent\nexcept ImportError: asyncio.run(main())", False),
}


def only_an_exception_of_the_main_coroutine_fails_the_term(form):
    ending, runner, has_failed = ENDS_OF_EVENT_LOOP[form]
    with new_fleet() as fleet:
        start(fleet, "a", PRELUDE + ASYNC_MAIN + runner, ending).wait(PATIENCE)

        reason = wait_for_end_reason(fleet)

        assert (reason == "work_failed") == has_failed, reason


def stop_in_a_signal_handler_returns_although_the_work_needs_the_interrupted_code():
    main = """
import threading
mutex = threading.Lock()
signal.signal(signal.SIGTERM, lambda *_: leader.stop())
with mutex:
    while 'begin' not in open('../ledger').read(): time.sleep(0.05)
    signal.raise_signal(signal.SIGTERM)
    say('handled')
leader.wait()
"""
    with new_fleet() as fleet:
        leader = start(fleet, "a", PRELUDE + THREADS + main, "term.stopping.wait(); mutex.acquire()")

        assert leader.wait(PATIENCE) == 0

        assert ledger(fleet) == ["begin", "handled", "end"], ledger(fleet)


def end_reason_without_a_release(sidecar, ending):
    with new_fleet() as fleet:
        script = f"term = Elector({settling(fleet, sidecar, 0)}).term('k', wait=60)\n{ending}"
        start(fleet, "a", PRELUDE + script).wait(PATIENCE)
        return wait_for_end_reason(fleet)


def ordinary_exit_is_no_failure(sidecar, ending):
    assert end_reason_without_a_release(sidecar, ending) != "work_failed"


def uncaught_exception_is_a_failure(sidecar):
    assert end_reason_without_a_release(sidecar, "raise KeyError") == "work_failed"


BLOCKED_GREENLET = f"""{GEVENT}{PRELUDE}
import gevent, sys
leader = Elector().lead('k', lambda term: term.stopping.wait())
time.sleep(10); say('blocked')
while not os.path.exists('stop'): hang(1)
"""
#: Followers that block until the file `stop` exists, so that they stop without having read their grant.
BLOCKED_FOLLOWERS = {
    "gevent": BLOCKED_GREENLET + "leader.stop()",
    # After Ctrl-C, a worker of gunicorn also gets SIGQUIT from its master. Each signal spawns such a greenlet.
    "gevent, interrupted": BLOCKED_GREENLET + "gevent.spawn(sys.exit); leader.stop(25)",
    "asyncio": f"""{PRELUDE}
async def main():
    leader = AsyncElector().lead('k', lambda term: term.stopping.wait())
    await asyncio.sleep(10); say('blocked')
    while not os.path.exists('stop'): hang(1)
    await leader.stop(); os._exit(0)
asyncio.run(main())
""",
}


def term_that_crosses_a_stop_is_no_failure(client):
    with new_fleet() as fleet:
        leader = start(fleet, "a", PROGRAMS["threads"], "term.stopping.wait()")
        wait_for_entry(fleet, "begin")
        follower = start(fleet, "b", BLOCKED_FOLLOWERS[client])
        wait_for_entry(fleet, "blocked")
        leader.terminate()
        wait_for("the next term", lambda: '"fencing_token":2' in fleet.run("status", "k", "--json").stdout, PATIENCE)

        (fleet.replica("b") / "stop").touch()

        assert follower.wait(PATIENCE) == 0
        assert wait_for_end_reason(fleet, token=2) != "work_failed"


def cases():
    """Yields the name and the function of each case."""

    def case(function, *arguments, name=""):
        words = name or ", ".join(getattr(argument, "__name__", str(argument)) for argument in arguments)
        return f"{function.__name__}: {words}", functools.partial(function, *arguments)

    for end, work in itertools.product(ENDS_OF_MAIN, WORK_AT_EXIT):
        yield case(leader_is_replaced_after_its_main_thread, end, work, "own")
    for end, work in [("raises", "sleeps"), ("exits", "blocks")]:
        yield case(leader_is_replaced_after_its_main_thread, end, work, "shared")
    for form in EXITS:
        yield case(exit_waits_for_work_that_listens, form)
    for client, sidecar, event in itertools.product(PROGRAMS, SIDECARS, [handoff, pause, deploy]):
        yield case(no_leader_starts_beside_a_step, client, "waiting", sidecar, event)
    for client, event in itertools.product(PROGRAMS, [handoff, pause, deploy, nothing]):
        yield case(no_leader_starts_beside_a_step, client, "blocking", "own", event)
    for form, arguments in WITHOUT_A_BLOCK.items():
        yield case(term_without_a_block_hands_off, *arguments, name=form)
    for form, sidecar in itertools.product(UNCOOPERATIVE, SIDECARS):
        yield case(work_hands_off, form, sidecar)
    for client, sidecar in itertools.product(PROGRAMS, SIDECARS):
        yield case(operator_cancels_no_step_that_a_deploy_lets_finish, client, sidecar, "handoff")
    yield case(operator_cancels_no_step_that_a_deploy_lets_finish, "asyncio", "own", "pause")
    for words in [["hand-off", "k"], ["resign", "k"], ["transfer", "k", "--to", "b"]]:
        yield case(default_wait_outlasts_a_slow_handoff, *words, name=words[0])
    yield case(exit_does_not_wait_a_minute_for_work_that_only_checks, name="threads")
    yield case(exception_after_a_stop_does_not_fail_a_long_step, name="threads")
    yield case(exit_handler_runs_before_the_stop_of_an_earlier_leader, name="threads")
    for form in ENDS_OF_EVENT_LOOP:
        yield case(only_an_exception_of_the_main_coroutine_fails_the_term, form)
    yield case(stop_in_a_signal_handler_returns_although_the_work_needs_the_interrupted_code, name="threads")
    for client, event in itertools.product(["threads", "node"], [nothing, handoff]):
        yield case(suspended_leader_is_replaced, client, event)
    for sidecar, settle in itertools.product(SIDECARS, [0, 1]):
        yield case(killed_leader_is_replaced_and_has_failed, sidecar, settle)
    for sidecar, ending in itertools.product(SIDECARS, ["pass", "exit()", "raise KeyboardInterrupt"]):
        yield case(ordinary_exit_is_no_failure, sidecar, ending)
    for sidecar in SIDECARS:
        yield case(uncaught_exception_is_a_failure, sidecar)
    for client in BLOCKED_FOLLOWERS:
        yield case(term_that_crosses_a_stop_is_no_failure, client)


def main(texts):
    runs = {}
    with ThreadPoolExecutor(64) as threads:
        for name, run in cases():
            if not texts or any(text in name for text in texts):
                runs[name] = threads.submit(run)
                time.sleep(0.6)  # so that not all processes start together
    assert runs, "there is no such case"
    report(runs)


if __name__ == "__main__":
    main(sys.argv[1:])
