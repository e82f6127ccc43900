"""What the clients decide: one table for Python's threads, asyncio and Node. test_decisions.py runs it.

Times are seconds since the first request. Unless a case says otherwise, the client takes one lock from a shared
sidecar, which answers immediately and promises 8 s each time.

The work of a case is a list of these steps:

    sleep S     calls the lease's `sleep`, and returns if the result is false
    ensure S    calls the lease's `ensure`
    check       calls `ensure`, and swallows `Lost`
    idle S      waits without the lease, and lets others run
    block S     holds up the whole interpreter or event loop
    await E     waits for the lease's event `stopping` or `lost`
    watch       looks at `lost`, as work does that passes it on
    step        has an effect
    throw       fails
    abort       passes the request to stop on as an error: an AbortError in Node, and a cancellation in asyncio
    stop [S]    waits for `stop` of its own leader, with this timeout

The expected decisions are, in their order, each with its time if that matters:

    acquire, renew, release, release failed    requests. `renew` is compared only in cases that expect one
    kept earlier grant                         the client asks again while the connection of its last grant is open. An
                                               auto-started sidecar would renew that lock, so no case expects this
    leaked connection                          Node has left a connection open at the end. No case expects this
    step, stopping, lost                       the work has reached `step`, or the end of `await`
    told to stop                               `sleep` has returned false
    cancelled                                  asyncio has cancelled the work
    done, Busy, Lost, Unavailable, …           how the call has ended; `refused` is an error about an argument
    reported                                   a leader has logged an error, or passed it to `onError`
    logged loss                                the log says that the lease is lost. Compared only with `notes_losses`
"""

import json
from dataclasses import dataclass, field


def answer(status, after=0, **body):
    return {"after": after, "text": f"HTTP/1.0 {status} Status\r\n\r\n{json.dumps(body) if body else ''}"}


def grant(seconds=8, after=0):
    return answer(201, after, id="ID", name="k", slot=None, fencing_token=1, valid_for_ms=seconds * 1000)


def promise(seconds=8, after=0, stop=False):
    return answer(200, after, valid_for_ms=seconds * 1000, stop=stop)


def busy(after=0, may_be_dead=False):
    return answer(409, after, error="it is held by a rival", holder="rival", may_be_dead=may_be_dead)


GONE = answer(410, error="the lease is over")
KEPT = answer(410, error="the lease is over", is_kept=True)
OUTAGE = answer(503, error="the table does not respond")
WRONG_SETTING = answer(500, error="there is no such table")
SILENCE = answer(200, after=1e6)
HANG_UP = {"after": 0, "text": ""}
TRUNCATED_GRANT = {"after": 0, "text": grant()["text"][:-10]}


@dataclass
class Case:
    name: str
    work: str
    expect: str
    #: "lock", "term" or "lead".
    call: str = "lock"
    #: By their names in Python.
    options: dict = field(default_factory=dict)
    is_auto_started: bool = False
    #: The answers of the sidecar, by the time from which it gives them.
    acquire: dict = field(default_factory=dict)
    renew: dict = field(default_factory=dict)
    release: dict = field(default_factory=dict)
    #: For how long the process is suspended or blocked by other code, by the time when that begins.
    pauses: dict = field(default_factory=dict)
    #: When the application stops the leader.
    stop_at: float = 0
    #: How many calls run concurrently, each for its own name. Each must make the expected decisions.
    blocks: int = 1
    #: How long after each of those calls the next one begins.
    stagger: float = 0
    notes_losses: bool = False
    #: Where a client differs on purpose: what it decides instead, or None if the case does not apply. `why` says why.
    differs: dict = field(default_factory=dict)
    why: str = ""

    def __post_init__(self):
        assert bool(self.differs) == bool(self.why), f"{self.name}: a difference needs its reason"
        self.acquire = {0: grant()} | self.acquire
        self.renew = {0: promise()} | self.renew
        self.release = {0: answer(204)} | self.release


CANCELS = "Only asyncio can interrupt the work."
LEAVES_TO_KEEPER = "Python gives an unused lease back in the background, because Ctrl-C must not wait for that."
RELEASES_FIRST = "`onError` may end the process, so Node releases first."
NO_BUSY_LOOP = "Threads have no event loop that other code could keep busy."
THREAD_RENEWS = "A thread renews between the steps anyway."
SENDS_IMMEDIATELY = "Python sends a request as soon as it has connected, so its connections are never idle."
MUST_NOT_AWAIT_STOP = "Node can't tell who calls `stop`, so its manual says that the work must not await it."

ACQUIRING = [
    Case("free lock is taken and released", "step", "0 acquire, 0 step, 0 release, 0 done"),
    Case("busy lock is not waited for by default", "step", "0 acquire, 0 Busy", acquire={0: busy()}),
    Case("wait ends as Busy", "step", "0 acquire, 5 Busy", options={"wait": 5}, acquire={0: busy(after=5)}),
    Case(
        "request is repeated beyond the wait while the holder may be dead",
        "step",
        "0 acquire, 6 acquire, 12 acquire, 12 step, 12 release, 12 done",
        acquire={0: busy(after=6, may_be_dead=True), 10: grant()},
    ),
    Case("outage is not waited for by default", "step", "0 acquire, 0 Unavailable", acquire={0: OUTAGE}),
    Case(
        "wait outlasts an outage",
        "step",
        "0 acquire, acquire, step, release, done",
        options={"wait": 5},
        acquire={0: OUTAGE, 0.05: grant()},
    ),
    Case(
        "wrong setting ends a wait",
        "step",
        "0 acquire, 0 ElectorError",
        options={"wait": 60},
        acquire={0: WRONG_SETTING},
    ),
    Case("silent sidecar has 15 s for a grant", "step", "0 acquire, 15 Unavailable", acquire={0: SILENCE}),
    Case(
        "grant after a long wait is renewed before the work",
        "ensure 7, step",
        "0 acquire, 20 renew, 20 step, 20 release, 20 done",
        options={"wait": 30},
        acquire={0: grant(after=20)},
    ),
    Case(
        "grant that is lost on its way runs no work",
        "step",
        "0 acquire, 9 renew, 9 release, 9 Unavailable",
        acquire={0: grant(after=9)},
        renew={0: GONE},
    ),
    Case(
        "grant that can't be renewed or released is left to expire",
        "step",
        "0 acquire, 9 release, acquire, step, release, done",
        options={"wait": 30},
        is_auto_started=True,
        acquire={0: grant(after=9), 9: grant()},
        renew={0: HANG_UP},
        release={0: HANG_UP, 9.05: answer(204)},
    ),
    Case(
        "grant that can't be read is left to expire",
        "step",
        "0 acquire, acquire, step, release, done",
        options={"wait": 30},
        is_auto_started=True,
        acquire={0: TRUNCATED_GRANT, 0.05: grant()},
    ),
    Case(
        "lease that has run out on its way runs no work",
        "step",
        "0 acquire, release, Lost",
        acquire={0: grant(1, after=0.2)},
        renew={0: promise(1, after=1.5)},
        differs={"threads": "0 acquire, Lost, release", "asyncio": "0 acquire, Lost, release"},
        why=LEAVES_TO_KEEPER,
    ),
    Case("watchdog of 0 is refused", "step", "0 refused", options={"watchdog": 0}),
    Case("negative watchdog is refused", "step", "0 refused", call="term", options={"watchdog": -1}),
    Case("watchdog of 0 is refused for a leader", "step", "0 refused", call="lead", options={"watchdog": 0}),
]

RENEWING = [
    Case("lease is renewed every 2 s", "sleep 7", "0 acquire, 2 renew, 4 renew, 6 renew, 7 release, 7 done"),
    Case(
        "short promise is renewed after a quarter",
        "sleep 0.6",
        "0 acquire, 0.25 renew, 0.5 renew, 0.6 release, 0.6 done",
        acquire={0: grant(1)},
        renew={0: promise(1)},
    ),
    Case("ensure refuses more than is promised", "ensure 9, step", "0 acquire, 0 release, 0 Lost"),
    Case(
        "failed renewal is retried, and the work does not notice",
        "sleep 5, step",
        "0 acquire, 2 renew, 3.5 renew, 5 step, 5 release, 5 done",
        renew={0: HANG_UP, 3: promise()},
    ),
    Case(
        "slow sidecar does not keep sleep from returning",
        "idle 0.3, sleep 0, step, sleep 0, step",
        "acquire, <3 step, <4 step, release, done",
        blocks=3,
        stagger=0.01,
        acquire={0: grant(2)},
        pauses={0.1: 0.6},
        renew={0: promise(2, after=0.7)},
        differs={"threads": None, "asyncio": None},
        why="Only Node's `sleep` repeats a renewal.",
    ),
]

LOSING = [
    Case(
        "lease that the sidecar has lost is lost immediately",
        "await lost",
        "0 acquire, 2 lost, 2 release, 2 Lost",
        renew={0: GONE},
        differs={"asyncio": "0 acquire, 2 cancelled, 2 release, 2 Lost"},
        why=CANCELS,
    ),
    Case(
        "silent sidecar leaves time to finish, and then the lease is lost",
        "await stopping, await lost",
        "0 acquire, 6.4 stopping, 8 lost, 8 release, 8 Lost",
        renew={0: SILENCE},
        differs={"asyncio": "0 acquire, 6.4 stopping, 8 cancelled, 8 release, 8 Lost"},
        why=CANCELS,
    ),
    Case(
        "loss is signalled on time although other code always blocks",
        "await lost",
        "0 acquire, <8.4 lost, release, Lost",
        renew={0: SILENCE},
        pauses={0.5 + 0.301 * number: 0.3 for number in range(100)},
        differs={"threads": None, "asyncio": "0 acquire, <9.5 cancelled, release, Lost"},
        why=f"{CANCELS} It may ask the sidecar first, because no work runs meanwhile. {NO_BUSY_LOOP}",
    ),
    Case(
        "work that an outage has stopped is not complete",
        "sleep 60",
        "0 acquire, 6.4 told to stop, 6.4 release, 6.4 Lost",
        renew={0: SILENCE},
    ),
    *(
        Case(
            f"{call} whose work passes on the stop for {outage} is lost, because the work has begun",
            "step, await stopping, abort",
            "0 acquire, 0 step, <7 stopping, <7 release, <7 Lost",
            call=call,
            renew=renew,
            differs={"threads": None, "asyncio": None},
            why="Only Node's signals have a reason that the work can throw.",
        )
        for call in ["lock", "term"]
        for outage, renew in [
            ("a silent sidecar", {0: SILENCE}),
            ("a sidecar that hangs up", {0: HANG_UP}),
            ("a stalled table", {0: promise(6), 3: promise(1.4)}),
        ]
    ),
    Case(
        "work that has not seen the request to stop is complete",
        "idle 7, step",
        "0 acquire, 7 step, 7 release, 7 done",
        renew={0: SILENCE},
    ),
    Case(
        "sidecar that can't renew in the table stops the work",
        "sleep 60",
        "0 acquire, 6.6 told to stop, 6.6 release, 6.6 Lost",
        renew={0: promise(6), 3: promise(4.5), 4: promise(3.4), 5: promise(2.5), 6: promise(1.9), 6.5: promise(1.4)},
    ),
    Case(
        "loss is final although the sidecar answers again",
        "idle 12, ensure 0, step",
        "0 acquire, 12 release, 12 Lost",
        renew={0: SILENCE, 9: promise()},
        differs={"asyncio": "0 acquire, 8 cancelled, 8 release, 8 Lost"},
        why=CANCELS,
    ),
    Case(
        "watchdog ends the renewals of hung work, but releases only after its end",
        "idle 20",
        "0 acquire, 2 renew, 20 release, 20 Lost",
        options={"watchdog": 3},
        differs={"asyncio": "0 acquire, 2 renew, 4 cancelled, 4 release, 4 Lost"},
        why=CANCELS,
    ),
    *(
        Case(
            f"{call} is renewed after its loss until the work returns",
            "idle 9, step",
            "0 acquire, 2 renew, 2 renew, 4 renew, 6 renew, 8 renew, 9 step, 9 release, 9 Lost",
            call=call,
            renew={0: GONE},
            differs={"asyncio": None},
            why=CANCELS,
        )
        for call in ["lock", "term"]
    ),
    Case(
        "renewals after a loss suit a short ttl",
        "idle 1.1",
        "0 acquire, 0.25 renew, 0.25 renew, 0.5 renew, 0.75 renew, 1 renew, 1.1 release, 1.1 Lost",
        options={"ttl": 1},
        acquire={0: grant(1)},
        renew={0: GONE},
        differs={"asyncio": None},
        why=CANCELS,
    ),
    Case(
        "watchdog ends the renewals after a loss, also if the work swallows Lost",
        "idle 3, check, " * 5 + "step",
        "0 acquire, 2 renew, 2 renew, 4 renew, 15 step, 15 release, 15 Lost",
        options={"watchdog": 5},
        renew={0: GONE},
        differs={"asyncio": None},
        why=CANCELS,
    ),
    Case(
        "long sleep and ensure are signs of life",
        "sleep 20, idle 2, ensure 0, idle 2.5, step",
        "0 acquire, 24.5 step, 24.5 release, 24.5 done",
        options={"watchdog": 3},
    ),
]

BLOCKING = [
    Case("lease that the sidecar has kept is no loss", "block 30", "0 acquire, 30 release, 30 done"),
    Case("lease that has expired is a loss", "block 30", "0 acquire, 30 release, 30 Lost", renew={10: GONE}),
    Case(
        "sleep confirms the lease after a long step",
        "block 30, sleep 0, ensure 3, step",
        "0 acquire, 30 step, 30 release, 30 done",
    ),
    Case("ensure after a long step", "block 30, ensure 3, step", "0 acquire, 30 step, 30 release, 30 done"),
    Case("signal is read after a long step", "block 30, watch, step", "0 acquire, 30 step, 30 release, 30 done"),
    Case(
        "ensure renews between blocking steps",
        "block 4, ensure 0, block 4, ensure 0",
        "0 acquire, 4 renew, 8 renew, 8 release, 8 done",
        differs={"threads": None},
        why=THREAD_RENEWS,
    ),
    Case(
        "silent sidecar has a second to confirm the lease to ensure",
        "block 30, ensure 0, step",
        "0 acquire, 31 release, 31 Lost",
        renew={0: SILENCE},
    ),
    Case(
        "no step follows a long step in which the lease was lost",
        "block 30, ensure 0, step",
        "0 acquire, 30 release, 30 Lost",
        renew={10: GONE},
    ),
    Case(
        "silent sidecar has a second to confirm the lease",
        "block 30",
        "0 acquire, 31 release, 31 Lost",
        renew={0: SILENCE},
    ),
    Case(
        "lock of an auto-started sidecar outlasts a long step, also with a signal in use",
        "watch, block 30, idle 2.5, ensure 1, step",
        "0 acquire, 32.5 step, 32.5 release, 32.5 done",
        is_auto_started=True,
    ),
    Case(
        "other lease with a signal in use, after a long step",
        "watch, block 30, idle 2.5, ensure 1, step",
        "0 acquire, 32.5 step, 32.5 release, 32.5 done",
    ),
    Case(
        "request that is sent late on a busy event loop gets its time",
        "idle 3, block 0.9, idle 2, ensure 1, step",
        "0 acquire, step, release, done",
        is_auto_started=True,
        renew={0: promise(after=0.9)},
        pauses={1: 7},
    ),
    Case(
        "renewal that a step has held up is repeated before a loss",
        "idle 3, block 20, sleep 5, ensure 1, step",
        "0 acquire, 33 step, 33 release, 33 done",
        is_auto_started=True,
        renew={27: promise(after=1.2), 28.5: promise()},
        pauses={1: 7},
        differs={"threads": None, "asyncio": None},
        why="Python asks without yielding, so no step falls between its request and the sidecar.",
    ),
    Case(
        "silent sidecar is a loss although other code always blocks",
        "sleep 10, step",
        "0 acquire, <20 told to stop, release, Lost",
        is_auto_started=True,
        renew={0: SILENCE},
        pauses={0.5 + 0.601 * number: 0.6 for number in range(100)},
        differs={"threads": None, "asyncio": "0 acquire, <20 cancelled, release, Lost"},
        why=f"{CANCELS} {NO_BUSY_LOOP}",
    ),
    Case(
        "suspended process takes no step after its lease has expired",
        "idle 1, ensure 0, step",
        "0 acquire, 30.5 release, 30.5 Lost",
        pauses={0.5: 30},
        renew={10: GONE},
        differs={"asyncio": "0 acquire, 30.5 cancelled, 30.5 release, 30.5 Lost"},
        why=CANCELS,
    ),
    Case(
        "answer that has arrived during a pause is no timeout",
        "sleep 40, step",
        "0 acquire, 40 step, 40 release, 40 done",
        is_auto_started=True,
        renew={0: promise(after=0.5)},
        pauses={2.2: 30},
    ),
]

ENDING = [
    Case("error of the work is a failure", "throw", "0 acquire, 0 release failed, 0 WorkError", call="term"),
    Case("Lost is no failure", "ensure 9", "0 acquire, 0 release, 0 Lost", call="term"),
    Case(
        "handoff is the ordinary end of a term",
        "sleep 60",
        "0 acquire, 2 told to stop, 2 release, 2 done",
        call="term",
        renew={0: promise(stop=True)},
    ),
    Case(
        "sidecar that gives a lock up has cut its work short",
        "sleep 60",
        "0 acquire, 2 told to stop, 2 release, 2 Lost",
        renew={0: promise(stop=True)},
    ),
    Case(
        "error during a handoff is a failure",
        "await stopping, throw",
        "0 acquire, 2 stopping, 2 release failed, 2 WorkError",
        call="term",
        renew={0: promise(stop=True)},
    ),
    *(
        Case(
            f"waiter without a time limit gets a {call} that is ending already",
            "step",
            "0 acquire, 5 step, 5 release, 5 done",
            call=call,
            options={"wait": 1e9},
            acquire={0: grant(after=5)},
            renew={0: promise(stop=True)},
        )
        for call in ["lock", "term"]
    ),
    Case("failed release is no error", "step", "0 acquire, 0 step, 0 release, 5 done", release={0: SILENCE}),
    Case("release is not repeated for ever", "step", "0 acquire, 0 step, 0 release, <6 done", release={0: HANG_UP}),
    Case(
        "failed release is repeated before the call ends",
        "step",
        "0 acquire, 0 step, 0 release, 3 done",
        release={0: HANG_UP | {"after": 1}, 0.5: answer(204, after=2)},
        differs={"threads": None, "asyncio": None},
        why=SENDS_IMMEDIATELY,
    ),
    Case(
        "release is repeated after each of several long blocking steps",
        "step",
        "0 acquire, 0 step, 0 release, 99.5 done",
        release={0: HANG_UP | {"after": 1}, 90: answer(204, after=2)},
        pauses={0.5: 32, 33: 32, 65.5: 32},
        differs={"threads": None, "asyncio": None},
        why=SENDS_IMMEDIATELY,
    ),
    Case(
        "release is given up although the blocking steps go on",
        "step",
        "0 acquire, 0 step, 0 release, <170 done",
        release={0: HANG_UP | {"after": 1}},
        pauses={0.5 + 32.5 * step: 32 for step in range(10)},
        differs={"threads": None, "asyncio": None},
        why=SENDS_IMMEDIATELY,
    ),
]


def long_step_at_a_handoff(name, work, expect, later_renewals=None, **options):
    """The promise ends after 8 s. `expect` has Node's decisions between the acquisition and the leader's end."""
    expect = f"0 acquire, {expect}, 19.5 done"
    return Case(
        f"long step at a handoff {name}",
        work,
        expect,
        call="lead",
        options=options,
        renew={0: promise(1, stop=True), 7: KEPT, **(later_renewals or {})},
        stop_at=19,
        notes_losses=True,
        differs={"threads": expect.replace(", reported", ""), "asyncio": None},
        why=f"{CANCELS} Python does not report a loss that it has logged.",
    )


REPORTED = "logged loss, release, reported"
LEADING = [
    long_step_at_a_handoff("is no loss while the sidecar keeps the term", "idle 19.5", "19.5 release"),
    long_step_at_a_handoff("is no loss if it blocks", "block 19.5", "19.5 release"),
    long_step_at_a_handoff("is a loss if `ensure` cuts the work short", "idle 19.5, ensure 0", REPORTED),
    long_step_at_a_handoff("is a loss once the sidecar has lost the term", "idle 19.5", f"<15 {REPORTED}", {12: GONE}),
    long_step_at_a_handoff("is a loss if that happens at its end", "idle 19.5", REPORTED, {19.45: GONE}),
    long_step_at_a_handoff("is a loss if the sidecar is gone", "idle 19.5", f"<15 {REPORTED}", {12: HANG_UP}),
    long_step_at_a_handoff("is a loss if the sidecar does not say", "idle 19.5", f"<9 {REPORTED}", {7: GONE}),
    long_step_at_a_handoff("is a loss after the watchdog's time", "idle 19.5", f"<15 {REPORTED}", watchdog=12),
    Case(
        "leader stops its work and releases",
        "sleep 60",
        "0 acquire, 5 told to stop, 5 release, 5 done",
        call="lead",
        stop_at=5,
    ),
    Case(
        "follower asks again immediately",
        "sleep 60",
        "0 acquire, 30 acquire, 35 told to stop, 35 release, 35 done",
        call="lead",
        acquire={0: busy(after=30), 10: grant()},
        stop_at=35,
    ),
    Case(
        "grant that crosses a stop is given back, and runs no work",
        "step",
        "0 acquire, 1.5 release, 1.5 done",
        call="lead",
        acquire={0: grant(after=1.5)},
        stop_at=1,
    ),
    Case(
        "stop waits a second for the end of the request",
        "step",
        "0 acquire, 2 done, 5 release",
        call="lead",
        acquire={0: grant(after=5)},
        stop_at=1,
        differs={"node": "0 acquire, 2 done"},
        why="Node then closes the connection, which would keep its process alive.",
    ),
    Case(
        "term that is ending already runs no work, and the next term does",
        "step, sleep 60",
        "0 acquire, 5 release, 5 acquire, 10 step, 11 told to stop, 11 release, 11 done",
        call="lead",
        acquire={0: grant(after=5)},
        renew={0: promise(stop=True), 6: promise()},
        stop_at=11,
    ),
    Case(
        "term that an outage is ending already runs no work",
        "step, sleep 60",
        "0 acquire, 10.5 release, 10.5 acquire, 10.5 step, 11 told to stop, 11 release, 11 done",
        call="lead",
        acquire={0: grant(after=5), 6: grant()},
        renew={0: promise(6, after=4.5), 6: SILENCE},
        stop_at=11,
        differs={"threads": None, "asyncio": None},
        why="Only Node repeats an overdue renewal before the work, and so learns of the outage that early.",
    ),
    Case(
        "outage is reported once, and retried each second",
        "step",
        "0 acquire, 0 reported, 1 acquire, 2 acquire, 2.5 done",
        call="lead",
        acquire={0: OUTAGE},
        stop_at=2.5,
    ),
    Case(
        "wrong setting is reported once, and retried with a backoff",
        "step",
        "0 acquire, 0 reported, 1 acquire, 3 acquire, 7 acquire, 15 acquire, 25 acquire, 35 acquire, 36 done",
        call="lead",
        acquire={0: WRONG_SETTING},
        stop_at=36,
    ),
    Case(
        "failed work is reported, and runs again",
        "sleep 3, throw",
        "0 acquire, 3 reported, 3 release failed, 3 acquire, 4 told to stop, 4 release, 4 done",
        call="lead",
        stop_at=4,
        differs={"node": "0 acquire, 3 release failed, 3 reported, 3 acquire, 4 told to stop, 4 release, 4 done"},
        why=RELEASES_FIRST,
    ),
    Case(
        "error after a stop is a failure",
        "await stopping, throw",
        "0 acquire, 1 stopping, 1 reported, 1 release failed, 1 done",
        call="lead",
        stop_at=1,
        differs={"node": "0 acquire, 1 stopping, 1 release failed, 1 reported, 1 done"},
        why=RELEASES_FIRST,
    ),
    Case(
        "abort after a stop is no failure",
        "await stopping, abort",
        "0 acquire, 1 stopping, 1 release, 1 done",
        call="lead",
        stop_at=1,
        differs={"threads": None},
        why="Threads have no error for that.",
    ),
    Case(
        "work that ignores a stop",
        "idle 15, step",
        "0 acquire, 15 step, 15 release, 15 done",
        call="lead",
        stop_at=1,
        differs={
            "threads": "0 acquire, 11 done, 15 step, 15 release",
            "asyncio": "0 acquire, 11 cancelled, 11 release, 11 done",
        },
        why="Python's `stop` has a timeout, after which asyncio cancels the work. Node's `stop` has none.",
    ),
    Case(
        "work stops its own leader",
        "idle 1, stop, step",
        "0 acquire, 1 step, 1 release, 5 done",
        call="lead",
        stop_at=5,
        differs={"node": None},
        why=MUST_NOT_AWAIT_STOP,
    ),
    Case(
        "work that stops its own leader and goes on is cancelled after the timeout",
        "idle 1, stop 2, idle 15, step",
        "0 acquire, 16 step, 16 release, 30 done",
        call="lead",
        stop_at=30,
        differs={"asyncio": "0 acquire, 3 cancelled, 3 release, 30 done", "node": None},
        why=f"{CANCELS} {MUST_NOT_AWAIT_STOP}",
    ),
    Case(
        "work that stops its own leader may clean up within the timeout",
        "idle 1, stop 2, idle 1.9, step",
        "0 acquire, 2.9 step, 2.9 release, 30 done",
        call="lead",
        stop_at=30,
        differs={"node": None},
        why=MUST_NOT_AWAIT_STOP,
    ),
    Case(
        "work that stops its own leader without a timeout is never cancelled",
        "idle 1, stop inf, idle 15, step",
        "0 acquire, 16 step, 16 release, 30 done",
        call="lead",
        stop_at=30,
        differs={"node": None},
        why=MUST_NOT_AWAIT_STOP,
    ),
]


def batches(blocks, seconds, promised, stagger):
    return Case(
        f"{blocks} concurrent blocks with steps of {seconds} s all finish, with promises of {promised} s",
        ", ".join([f"sleep 0, ensure 1, step, block {seconds}"] * 4),
        "acquire, step, step, step, step, release, done",
        blocks=blocks,
        stagger=stagger,
        is_auto_started=True,
        acquire={0: grant(promised, after=0.01)},
        renew={0: promise(promised, after=0.002)},
    )


def renews_after_recovery(seconds: float) -> Case:
    """The renewal of the first lease gets no answer until 2.5 s. Then the sidecar recovers, and grants the second."""
    return Case(
        f"lease that is granted {seconds} s after a silence is renewed between its blocking steps",
        "block 1.5, ensure 0, step",
        "acquire, renew, step, release, done",
        blocks=2,
        stagger=2.5 + seconds,
        acquire={0: grant(4), 2.5: grant(3)},
        renew={0: SILENCE, 2.5: promise(3)},
        differs={"threads": None},
        why=THREAD_RENEWS,
    )


CONCURRENT = [
    *(batches(blocks, seconds, 8, stagger=0) for blocks in [1, 2, 8] for seconds in [0.1, 0.5, 1.3, 2]),
    *(batches(8, seconds, 5, stagger=1) for seconds in [0.2, 0.9, 2]),
    *(batches(30, seconds, 8, stagger=0) for seconds in [0.2, 0.9]),
    *(batches(50, seconds, 5, stagger=0.005) for seconds in [0.2, 2]),
    Case(
        "lock is granted while another block takes steps that are longer than each timeout",
        ", ".join(["sleep 0, ensure 1, block 31"] * 8),
        "acquire, release, done",
        blocks=2,
        stagger=0.01,
        is_auto_started=True,
    ),
    Case(
        "request that another block's step has held up gets its whole timeout",
        "idle 1, idle 0, block 20",
        "acquire, release, done",
        blocks=2,
        stagger=1.5,
        is_auto_started=True,
        acquire={0: grant(after=0.5)},
    ),
    Case(
        "concurrent blocks take no step after a loss",
        "idle 1, sleep 0, ensure 1, step",
        "0 acquire, told to stop, 30.5 release, 30.5 Lost",
        blocks=20,
        is_auto_started=True,
        pauses={0.5: 30},
        renew={10: GONE},
        differs={"asyncio": "0 acquire, cancelled, 30.5 release, 30.5 Lost"},
        why=CANCELS,
    ),
    Case(
        "other code that always blocks does not keep sleep from returning",
        "sleep 6, step",
        "0 acquire, <20 step, release, done",
        is_auto_started=True,
        renew={0: promise(after=0.002)},
        pauses={0.5 + 3.001 * number: 3 for number in range(40)},
    ),
    Case(
        "silent sidecar holds up all overdue leases for one second",
        "idle 1, sleep 0, ensure 1, step",
        "0 acquire, <4.6 step, release, done",
        blocks=20,
        pauses={0.5: 3},
        renew={0: SILENCE},
    ),
    Case(
        "silent sidecar holds up all expired leases for one second",
        "idle 1, sleep 0",
        "0 acquire, told to stop, 31.5 release, 31.5 Lost",
        blocks=20,
        pauses={0.5: 30},
        renew={0: SILENCE},
        differs={"asyncio": "0 acquire, cancelled, 31.5 release, 31.5 Lost"},
        why=CANCELS,
    ),
    Case(
        "silent sidecar holds up the ensure of all expired leases for one second",
        "idle 1, ensure 0, step",
        "0 acquire, <31.6 release, <31.6 Lost",
        blocks=200,
        pauses={0.5: 30},
        renew={0: SILENCE},
        differs={"asyncio": None},
        why=CANCELS,
    ),
    Case(
        "slow sidecar holds up all overdue leases for one answer",
        "idle 1, sleep 0, ensure 1, step",
        "0 acquire, <4.4 step, release, done",
        blocks=20,
        pauses={0.5: 3},
        renew={0: promise(after=0.8)},
    ),
    Case(
        "slow sidecar holds up the ensure of all overdue leases for one answer",
        "idle 1, ensure 1, step",
        "0 acquire, <4.4 step, release, done",
        blocks=20,
        pauses={0.5: 3},
        renew={0: promise(after=0.8)},
    ),
    Case(
        "sidecar that was silent a while ago is asked again before a loss",
        "idle 1, ensure 1, idle 0.1, ensure 7, step",
        "0 acquire, step, release, done",
        blocks=2,
        pauses={0.5: 3, 4.55: 2.5},
        renew={0: SILENCE, 5: promise()},
    ),
    *(renews_after_recovery(seconds) for seconds in [0.1, 60]),
]

CASES = ACQUIRING + RENEWING + LOSING + BLOCKING + ENDING + LEADING + CONCURRENT
