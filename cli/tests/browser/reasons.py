"""Whatever needs attention says why: reasons.py PROGRAM MOCK_TABLE [WORD]"""
import re
import signal
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from browser import wait_for
from cases import Cases, Setup, set_up
from fleet import TOKEN

CRONTAB = """
CRON_TZ=UTC
#: name=slow
0 0 29 2 * sleep 1000
"""
FAILS_FOR_SHARD_1 = '[ "$ELECTION_SHARD" = 1 ] && exit 3; exec sleep 1000'
SEND = "document.getElementById('token').value = arguments[0]; document.forms[0].requestSubmit()"


def send(setup: Setup, tab: str, form: str) -> None:
    """Sends a form that needs only the API token, and waits for the page with the result."""
    setup.browser.go(tab, form)
    wait_for("the form", lambda: setup.browser.count(tab, "form.confirm"))
    setup.browser.run(tab, SEND, TOKEN)
    wait_for("the result", lambda: setup.browser.count(tab, "[id^=request-]"))


def shard_fails(setup: Setup, tab: str, url: str) -> None:
    setup.browser.go(tab, url)
    time_and_reason = r"\d\d:\d\d:\d\d UTC on web-a: .*exit code 3"
    wait_for("the reason", lambda: re.search(time_and_reason, setup.browser.text(tab)))


def first_look_at_a_slow_table(setup: Setup) -> None:
    """The first response must have the problems, because a browser without JavaScript gets no other."""
    wait_for("the failure", lambda: "Failing" in setup.fleet.run("shards", "orders", "status", statuses=(0, 1)))
    ui = setup.table.ui("unwatched-ui")

    setup.table.process.send_signal(signal.SIGSTOP)
    threading.Timer(1, setup.table.process.send_signal, [signal.SIGCONT]).start()
    with urllib.request.urlopen(f"{ui}/ui/", timeout=20) as response:
        page = response.read().decode()

    assert "Failing on web-a" in page, "the overview lacks the failing shard"
    assert "1 job" in page, "the overview lacks the jobs"


def each_request_is_slow(setup: Setup, ui: str) -> None:
    """Two requests in a row take longer than the limit for one. The table works, so nothing may be unknown."""
    expected = {
        "shards?name=orders": "exit code 3",
        "shard?name=orders&shard=1": "exit code 3",
        "operate-shards?do=pause&name=orders&shard=1": "API token",
        "operate-shards?do=set-checkpoint&name=orders&shard=1": "API token",
        "jobs?name=nightly": "1 job",
        "operate-job?do=trigger&name=nightly&job=slow": "API token",
        "operate?do=pause&name=nightly": "API token",
        "": "Failing on web-a",
    }

    def check(path: str) -> None:
        for _ in range(2):
            try:
                with urllib.request.urlopen(ui + path, timeout=20) as response:
                    page = response.read().decode()
            except urllib.error.HTTPError as error:
                page = error.read().decode()
            assert expected[path] in page and "state is unknown" not in page, f"/ui/{path}: {page.split('<main')[1]}"

    setup.table.behave("delays 1600")
    try:
        with ThreadPoolExecutor(len(expected)) as threads:
            list(threads.map(check, expected))
    finally:
        setup.table.behave("works")


def other_shard_is_paused(setup: Setup, tab: str, ui: str) -> None:
    send(setup, tab, f"{ui}operate-shards?do=pause&name=orders&shard=0")

    setup.browser.go(tab, f"{ui}shard?name=orders&shard=1")
    assert not setup.browser.count(tab, "[id^=request-]"), setup.browser.text(tab)


def triggered_run_starts(setup: Setup, tab: str, ui: str) -> None:
    send(setup, tab, f"{ui}operate-job?do=trigger&name=nightly&job=slow")

    wait_for("the run", lambda: "running" in setup.browser.text(tab, "tbody"))
    wait_for("the end of the promise", lambda: "the leader will run" not in setup.browser.text(tab), 10)


def run_is_cancelled(setup: Setup, tab: str, ui: str) -> None:
    setup.fleet.jobs("nightly", "trigger", "slow")
    wait_for("the run", lambda: "running" in setup.fleet.jobs("nightly", "list"))
    send(setup, tab, f"{ui}operate-job?do=cancel&name=nightly&job=slow")

    for path in "job?name=nightly&job=slow", "jobs?name=nightly", "":
        setup.browser.go(tab, ui + path)
        wait_for(f"/ui/{path}", lambda: "an operator cancelled it" in setup.browser.text(tab, ".problem, .troubles"))


def main() -> None:
    cases = Cases()
    with set_up() as setup:
        group = ["--name", "orders", "--shards", "2", "--id", "web-a", "--rebalance-delay", "0"]
        setup.fleet.start("web-a", "run", *group, "--", "sh", "-c", FAILS_FOR_SHARD_1)
        setup.fleet.cron("cron-a", "nightly", CRONTAB)
        wait_for("the group", lambda: "web-a" in setup.fleet.run("shards", "orders", "status", statuses=(0, 1, 2)))
        ui = f"{setup.table.ui()}/ui/"
        tab = setup.browser.open(ui, "window")

        cases.run("a shard fails: its group's page", shard_fails, setup, tab, f"{ui}shards?name=orders")
        cases.run("a shard fails: its own page", shard_fails, setup, tab, f"{ui}shard?name=orders&shard=1")
        cases.run("a shard fails: the first look at a slow table", first_look_at_a_slow_table, setup)
        cases.run("a shard fails: each request is slow", each_request_is_slow, setup, ui)
        cases.run("another shard is paused", other_shard_is_paused, setup, tab, ui)
        cases.run("a triggered run starts", triggered_run_starts, setup, tab, ui)
        cases.run("a run is cancelled", run_is_cancelled, setup, tab, ui)
    cases.finish()


main()
