"""Python scripts with an auto-started sidecar that hang, die or get new credentials: python_scripts.py [CASE…]

The cases mostly wait for leases of realistic length, so they run concurrently. This Python needs gevent and uvloop.
"""

import contextlib
import http.server
import json
import os
import signal
import sys
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from fleet import Fleet, wait_for

#: The default lease in the table, and the default ttl.
LEASE = 10
PRELUDE = """
import asyncio, ctypes, os, time
from dynamo_elector import *
def say(*words): print(*words, flush=True)
def hang(seconds): ctypes.PyDLL(None).sleep(seconds)  # keeps the GIL
def hang_without_gil(seconds): ctypes.CDLL(None).sleep(seconds)  # like a database driver that gevent has not patched
"""
GEVENT = "from gevent import monkey; monkey.patch_all()\n"
RIVAL = "with Elector().KIND('k', wait=120): say('rival')"


@contextlib.contextmanager
def new_fleet(**variables):
    with Fleet() as fleet:
        fleet.variables |= {"DYNAMO_ELECTOR_TIMING": "default"} | variables
        yield fleet


def start(fleet, script, first=""):
    """All scripts of a fleet write to one file, in the order of their steps."""
    return fleet.start("a", sys.executable, "-c", first + PRELUDE + script, output="said")


def said(fleet):
    return (fleet.replica("a") / "said").read_text().splitlines()


def start_holder(fleet, script, first=""):
    holder = start(fleet, script, first)
    wait_for("the holder", lambda: said(fleet), 60)
    return holder


def start_rival(fleet, kind="lock"):
    return start(fleet, RIVAL.replace("KIND", kind))


def state(fleet):
    return json.loads(fleet.run("status", "k", "--json").stdout)["state"]


def hang_admits_no_second_holder(script, first=""):
    with new_fleet() as fleet:
        holder = start_holder(fleet, script, first)
        assert (start_rival(fleet).wait(), holder.wait()) == (0, 0)
        assert said(fleet) == ["held", "still held", "rival"], said(fleet)


def block_that_keeps_the_gil_keeps_its_lock():
    hang_admits_no_second_holder(f"""
with Elector().lock('k') as lock:
    say('held'); hang({3 * LEASE}); lock.ensure(1); say('still held')
""")


def blocking_driver_under_gevent_keeps_its_lock():
    script = f"""
with Elector().lock('k') as lock:
    say('held'); time.sleep(0.1); hang_without_gil({3 * LEASE}); say('still held')
"""
    hang_admits_no_second_holder(script, GEVENT)


def blocked_event_loop_keeps_its_lock_and_is_not_cancelled():
    script = f"""
async def main():
    async with AsyncElector().lock('k') as lock:
        say('held'); time.sleep({3 * LEASE}); await asyncio.sleep(0.5); lock.ensure(1); say('still held')
"""
    loops = ["asyncio.run(main())", "import uvloop; uvloop.run(main())"]
    list(ThreadPoolExecutor(2).map(hang_admits_no_second_holder, [script + loop for loop in loops]))


def block_that_runs_on_after_a_loss_keeps_others_out():
    hang_admits_no_second_holder(f"""
try:
    with Elector().lock('k') as lock:
        say('held'); lock._holding.lose('simulated'); time.sleep({2 * LEASE}); say('still held')
except Lost: pass
""")


def hang_ends_what_has_its_own_limit():
    def check(kind, options):
        with new_fleet() as fleet:
            holder = start_holder(fleet, f"with Elector().{kind}('k', wait=60, {options}): say('held'); hang(600)")
            assert (start_rival(fleet, kind).wait(), holder.poll()) == (0, None)

    options = [f"ttl={LEASE}", "watchdog=600"]
    list(ThreadPoolExecutor(4).map(check, ["lock", "lock", "term", "term"], options * 2))


def lost_lock_without_a_block_expires():
    learn = "lock.lost.wait(); say('held'); time.sleep(600)"
    with new_fleet() as fleet:
        start_holder(fleet, "lock = Elector().lock('k'); lock._holding.lose('simulated')\n" + learn)
        assert start_rival(fleet).wait() == 0


STOPPED_LOOP = """
async def main():
    async with AsyncElector().lock('k'):
        loop.stop()
        await asyncio.sleep(600)
loop = new_event_loop()
task = loop.create_task(main())
loop.run_forever()
"""
LOOP_IMPORTS = ["from asyncio import new_event_loop\n", "from uvloop import new_event_loop\n"]


def closed_event_loop_loses_its_lock():
    def check(first):
        with new_fleet() as fleet:
            start_holder(fleet, STOPPED_LOOP + "loop.close(); say('held'); time.sleep(600)", first)
            assert start_rival(fleet).wait() == 0

    list(ThreadPoolExecutor(2).map(check, LOOP_IMPORTS))


def stopped_event_loop_keeps_its_lock():
    script = STOPPED_LOOP + f"say('held'); time.sleep({2 * LEASE}); say('still held')"
    list(ThreadPoolExecutor(2).map(hang_admits_no_second_holder, [script] * 2, LOOP_IMPORTS))


def killed_hanging_holder_is_released():
    """With this lease, nothing expires during the test."""
    with new_fleet(DYNAMO_ELECTOR_LEASE="10m") as fleet:
        holder = start_holder(fleet, "with Elector().lock('k'): say('held'); hang(600)")
        time.sleep(LEASE + 2)
        assert state(fleet) == "held"
        killed_at = time.monotonic()
        fleet.kill(holder)
        fleet.assert_nothing_is_left()
        print(f"kill -9: the sidecar has released and exited after {time.monotonic() - killed_at:.2f} s")
        assert state(fleet) == "released"


def suspended_holder_loses_its_lock():
    with new_fleet() as fleet:
        script = """
try:
    with Elector().lock('k') as lock:
        say('held')
        while True: lock.ensure(); time.sleep(0.05)
except Lost as error: say(error)
"""
        holder = start_holder(fleet, script)
        holder.send_signal(signal.SIGSTOP)
        stopped_at = time.monotonic()
        assert start_rival(fleet).wait() == 0
        print(f"SIGSTOP: the rival has had the lock after {time.monotonic() - stopped_at:.1f} s")
        holder.send_signal(signal.SIGCONT)
        assert holder.wait(30) == 0
        assert said(fleet)[1] == "rival" and "suspended or blocked" in said(fleet)[2], said(fleet)


def first_request_gets_the_lease_of_a_dead_holder(lease=16):
    """The lease is longer than the time for which the sidecar holds back one response."""
    threads = """
try: Elector().KIND('k').release(); say('got it')
except Busy as error: say(error)
"""
    tasks = """
async def main():
    try:
        async with AsyncElector().KIND('k'): say('got it')
    except Busy as error: say(error)
asyncio.run(main())
"""

    def check(script, kind):
        script = script.replace("KIND", kind)
        with new_fleet(DYNAMO_ELECTOR_LEASE=f"{lease}s") as fleet:
            holder = start_holder(fleet, f"with Elector().{kind}('k', wait=60): say('held'); time.sleep(3600)")
            assert start(fleet, script).wait() == 0
            os.kill(*fleet.own_sidecars(of=holder.pid), signal.SIGKILL)
            fleet.kill(holder)
            time.sleep(lease + 1)
            assert start(fleet, script).wait() == 0
            _, while_alive, when_dead = said(fleet)
            assert "held by" in while_alive and when_dead == "got it", said(fleet)

    list(ThreadPoolExecutor(4).map(check, [threads, tasks] * 2, ["lock", "lock", "term", "term"]))


def wait_that_ends_in_the_takeover_gets_the_term(names=40):
    """The takeover comes one lease after the request, and the waits end within milliseconds of that."""
    hold = f"terms = [Elector().term(f'k{{n}}', wait=60) for n in range({names})]; say('held'); time.sleep(3600)"
    ask = f"""
from concurrent.futures import ThreadPoolExecutor
def ask(n):
    time.sleep(n / 10)
    try: Elector().term(f'k{{n}}', wait={LEASE} + n % 20 / 2000).release(); return 'got it'
    except Busy as error: return str(error)
for outcome in ThreadPoolExecutor({names}).map(ask, range({names})): say(outcome)
"""
    with new_fleet() as fleet:
        holder = start_holder(fleet, hold)
        os.kill(*fleet.own_sidecars(of=holder.pid), signal.SIGKILL)
        fleet.kill(holder)

        assert start(fleet, ask).wait() == 0

        assert said(fleet)[1:] == ["got it"] * names, said(fleet)


def leader_reports_a_wrong_setting_and_recovers():
    script = """
import sys
starts = []
sys.addaudithook(lambda event, _: event == "subprocess.Popen" and starts.append(event))
leader = Elector(embedded="later/locks.db").lead("k", lambda term: term.stopping.wait())
try: leader.wait(60)
except ElectorError as error: say(error)
time.sleep(12)
say(len(starts))
os.mkdir("later")
while not leader.is_leader: time.sleep(0.1)
say(leader.error)
"""
    with new_fleet() as fleet:
        assert start(fleet, script).wait(120) == 0
        error, starts, error_after_the_cure = said(fleet)
        assert "can't open" in error and int(starts) <= 5 and error_after_the_cure == "None", said(fleet)


@contextlib.contextmanager
def table_that_checks_keys(url, valid, refusal=(400, "ExpiredTokenException")):
    """A proxy before the emulator, which refuses all access keys but those in the set `valid`."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            request = self.rfile.read(int(self.headers["Content-Length"]))
            status, kind = refusal
            body = json.dumps({"__type": f"com.amazon.coral.service#{kind}", "message": "injected"}).encode()
            if any(f"Credential={key}/" in self.headers["Authorization"] for key in valid):
                opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
                try:
                    response = opener.open(urllib.request.Request(url, request, dict(self.headers)))
                except urllib.error.HTTPError as error:
                    response = error
                with response:
                    status, body = response.status, response.read()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            with contextlib.suppress(ConnectionError):  # The sidecar was killed.
                self.end_headers()
                self.wfile.write(body)

        def log_message(self, *_): ...

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def renewed_credentials_arrive():
    by_file = """
elector = Elector()
elector.lock('k').release(); say('first')
while not os.path.exists('renewed'): time.sleep(0.05)
elector.lock('k', wait=20).release(); say('second')
"""
    by_variables = """
os.environ.update(AWS_ACCESS_KEY_ID='old', AWS_SECRET_ACCESS_KEY='secret-of-old')
(old := Elector()).lock('other').release(); say('first')
while not os.path.exists('renewed'): time.sleep(0.05)
os.environ.update(AWS_ACCESS_KEY_ID='new')
Elector().lock('other').release(); say('second')
import pickle; assert b'secret-of-old' not in pickle.dumps(old)
"""
    valid = {"old"}
    with Fleet() as store, table_that_checks_keys(store.ministack(), valid) as url, new_fleet() as fleet:
        fleet.use_endpoint(url)
        del fleet.variables["AWS_ACCESS_KEY_ID"], fleet.variables["AWS_SECRET_ACCESS_KEY"]
        file = fleet.path / "credentials"
        fleet.variables["AWS_SHARED_CREDENTIALS_FILE"] = str(file)
        file.write_text("[default]\naws_access_key_id = old\naws_secret_access_key = secret\n")
        assert fleet.run("table", "create").returncode == 0
        scripts = [start(fleet, by_file), start(fleet, by_variables)]
        wait_for("the first locks", lambda: len(said(fleet)) == 2, 60)
        valid ^= {"old", "new"}
        file.write_text(file.read_text().replace("old", "new"))
        (fleet.replica("a") / "renewed").touch()
        statuses = [script.wait(60) for script in scripts]
        assert statuses == [0, 0], statuses


def error_of_a_follower_ends_with_the_outage():
    threads = """
leader = Elector().lead('k', lambda term: term.stopping.wait())
while not leader.error: time.sleep(0.1)
say('error')
while leader.error: time.sleep(0.1)
say('cleared')
"""
    tasks = """
async def main():
    leader = AsyncElector().lead('k', lambda term: term.stopping.wait())
    while not leader.error: await asyncio.sleep(0.1)
    say('error')
    while leader.error: await asyncio.sleep(0.1)
    say('cleared')
asyncio.run(main())
"""
    node = """
import { setTimeout as delay } from "node:timers/promises";
import { Elector } from "./dynamo-elector.mjs";
const leader = new Elector().lead("k", {}, (term) => term.sleep(1e9));
while (!leader.error) await delay(100);
console.log("error");
while (leader.error) await delay(100);
console.log("cleared");
"""
    valid = {"test"}
    outage = (500, "InternalServerError")
    with Fleet() as store, table_that_checks_keys(store.ministack(), valid, outage) as url, new_fleet() as fleet:
        fleet.use_endpoint(url)
        assert fleet.run("table", "create").returncode == 0
        start_holder(fleet, "with Elector().term('k', wait=60): say('held'); time.sleep(600)")
        fleet.variables["AWS_ACCESS_KEY_ID"] = "follower"
        start(fleet, threads)
        start(fleet, tasks)
        fleet.start("a", "node", "--input-type=module", "-e", node, output="said")
        wait_for("the errors", lambda: said(fleet).count("error") == 3, 120)

        time.sleep(5)
        assert "cleared" not in said(fleet), "an error has ended during the outage"
        valid.add("follower")
        ended_at = time.monotonic()
        wait_for("the end of the errors", lambda: said(fleet).count("cleared") == 3, 15)  # A long wait lasts 30 s.
        print(f"outage: the errors have ended after {time.monotonic() - ended_at:.1f} s")


CASES = [
    error_of_a_follower_ends_with_the_outage,
    block_that_keeps_the_gil_keeps_its_lock,
    blocking_driver_under_gevent_keeps_its_lock,
    blocked_event_loop_keeps_its_lock_and_is_not_cancelled,
    block_that_runs_on_after_a_loss_keeps_others_out,
    hang_ends_what_has_its_own_limit,
    lost_lock_without_a_block_expires,
    closed_event_loop_loses_its_lock,
    stopped_event_loop_keeps_its_lock,
    killed_hanging_holder_is_released,
    suspended_holder_loses_its_lock,
    first_request_gets_the_lease_of_a_dead_holder,
    wait_that_ends_in_the_takeover_gets_the_term,
    leader_reports_a_wrong_setting_and_recovers,
    renewed_credentials_arrive,
]


def report(runs):
    """Prints the outcome of each future, and raises the first failure."""
    for name, run in runs.items():
        print(f"{name}: {run.exception()!r}" if run.exception() else f"{name}: ok")
    for run in runs.values():
        run.result()


def main(names):
    cases = [case for case in CASES if case.__name__ in (names or [case.__name__])]
    assert len(cases) == len(names or CASES), "there is no such case"
    with ThreadPoolExecutor(len(cases)) as threads:
        runs = {}
        for case in cases:
            runs[case.__name__] = threads.submit(case)
            time.sleep(0.3)  # so that not all processes start together
    report(runs)


if __name__ == "__main__":
    main(sys.argv[1:])
