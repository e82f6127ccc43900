"""A page says "Live" only while all that it shows is current: liveness.py PROGRAM MOCK_TABLE [WORD]"""
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from browser import request, wait_for
from cases import IS_DEEP, Cases, Setup, set_up
from fleet import TOKEN, leads

CRONTAB = """
CRON_TZ=UTC
#: name=bill
0 0 29 2 * exit 3
"""
# Within this many seconds a page shows a change, or stops saying "Live".
PROMISE = 15
MAX_CONNECTIONS = 6
NOTE_CHECKPOINT_URL = 'echo "$ELECTION_CHECKPOINT_URL" > "$0/url-$ELECTION_SHARD"; exec sleep 1000'
# Chromium's headless shell shows all tabs, so the test tells the page that it is hidden.
START_HIDDEN = "window.isHidden = true; Object.defineProperty(document, 'hidden', { get: () => isHidden })"
VISIT = "isHidden = false; document.dispatchEvent(new Event('visibilitychange'))"
BAD_GATEWAY = "window.realFetch = fetch; window.fetch = async () => new Response('Bad gateway', { status: 502 })"
COUNT_RENEWALS = """window.renewals = 0;
    new EventSource('events').addEventListener('leases', ({ data }) => (renewals += data.includes('"jobs"')))"""
LEASE_LEFT = "return document.querySelector('#row-jobs [data-left]').dataset.left"


@contextmanager
def windows(setup: Setup, urls: list[str], first_script: str = "") -> Iterator[dict[str, str]]:
    """The URLs by their windows. `first_script` runs before the page's own script."""
    tabs = {}
    try:
        for url in urls:
            tab = setup.browser.open("about:blank", "window")
            tabs[tab] = url
            setup.browser.tool("Page.addScriptToEvaluateOnNewDocument", source=first_script)
            setup.browser.go(tab, url)
        yield tabs
    finally:
        for tab in tabs:
            setup.browser.close_tab(tab)


def status(setup: Setup, tab: str) -> str:
    return setup.browser.text(tab, "#live")


def wait_until_live(setup: Setup, tabs: dict[str, str], text: str = "") -> None:
    for tab, url in tabs.items():
        wait_for(f"`{text}` on the live page {url}",
                 lambda tab=tab: text in setup.browser.text(tab) and status(setup, tab) == "Live")


def assert_promise_is_kept(setup: Setup, tabs: dict[str, str], text: str) -> None:
    """Call this just after a change, which the pages show as `text`."""
    deadline = time.monotonic() + PROMISE
    while tabs and time.monotonic() < deadline:
        time.sleep(0.5)
        tabs = {tab: url for tab, url in tabs.items() if text not in setup.browser.text(tab)}

    live = [url for tab, url in tabs.items() if status(setup, tab) == "Live" and text not in setup.browser.text(tab)]
    assert not live, f"live without `{text}`: {live}"


def change_is_shown(setup: Setup, urls: list[str], change: Callable[[], str]) -> None:
    """`change` returns the text that the pages show afterwards."""
    with windows(setup, urls) as tabs:
        wait_until_live(setup, tabs)
        before = [setup.browser.text(tab) for tab in tabs]

        text = change()

        assert not any(text in page for page in before), f"a page has shown `{text}` before the change"
        assert_promise_is_kept(setup, tabs, text)
        wait_until_live(setup, tabs, text)


def hand_off(replicas: dict[str, str]) -> str:
    """Returns the name of the new leader."""
    old, new = sorted(replicas, key=lambda name: not leads(replicas[name], "jobs"))
    request(f"{replicas[old]}/v1/hand-off", method="POST", Authorization=f"Bearer {TOKEN}")
    wait_for("the next leader", lambda: leads(replicas[new], "jobs"))
    return new


def every_page(cases: Cases, setup: Setup, ui: str, replica: str) -> None:
    fleet = setup.fleet
    cron = fleet.cron("cron-a", "nightly", CRONTAB)
    member = fleet.member("web-c", "orders", "--shards", "2", command=["sh", "-c", NOTE_CHECKPOINT_URL, fleet.place])
    fleet.run("lock", "deploy", "--", "true")

    def check(name: str, servers: list[str], paths: list[str], text: str, change: Callable[[], object]) -> None:
        def make_change() -> str:
            change()
            return text

        urls = [f"{server}/ui/{path}" for server in servers for path in paths]
        cases.run(f"every page: {name}", change_is_shown, setup, urls, make_change)

    file = fleet.place / "url-1"
    checkpoint = wait_for("the shard's command", lambda: file.exists() and file.read_text().strip())
    # The test is about a later save, because the pages may learn of the first one from the young group's events.
    request(checkpoint, 1, "PUT")

    # The overview is alone here, because an open page of the jobs would read them for it.
    check("a job fails", [ui, cron], [""], "bill is failing", lambda: fleet.jobs("nightly", "trigger", "bill"))
    check("a job is paused", [ui, cron], ["election?name=nightly", "jobs?name=nightly", "job?name=nightly&job=bill"],
          "paused", lambda: fleet.jobs("nightly", "pause", "bill", "--reason", "new prices"))
    check("a checkpoint is saved", [ui, member], ["shard?name=orders&shard=1"], "4 bytes",
          lambda: request(checkpoint, 1042, "PUT"))
    check("a shard is paused", [ui, member], ["", "shards?name=orders"], "Paused by an operator: shard 0",
          lambda: fleet.run("shards", "orders", "pause", "0"))
    check("a lock is taken", [ui], ["", "election?name=deploy"], "ci-7",
          lambda: fleet.start("ci-7", "lock", "deploy", "--", "sleep", "1000"))
    check("an election is paused", [ui, replica], ["", "election?name=jobs"], "new kernel",
          lambda: fleet.run("pause", "jobs", "--yes", "--reason", "new kernel"))


def hidden_tabs_hold_no_connections(setup: Setup, ui: str, replicas: dict[str, str]) -> None:
    with (
        windows(setup, [f"{ui}/ui/"]) as visible,
        windows(setup, [f"{ui}/ui/election?name=jobs"] * (MAX_CONNECTIONS - 1), START_HIDDEN) as hidden,
    ):
        wait_until_live(setup, visible)
        leader = hand_off(replicas)

        assert_promise_is_kept(setup, visible, leader)
        wait_until_live(setup, visible, leader)
        statuses = [status(setup, tab) for tab in hidden]
        assert "Live" not in statuses, statuses

        tab, url = next(iter(hidden.items()))
        setup.browser.run(tab, VISIT)
        wait_until_live(setup, {tab: url}, f"Leader{leader}")


def streams_hold_all_connections(setup: Setup, ui: str, replicas: dict[str, str]) -> None:
    with windows(setup, [f"{ui}/ui/"] * MAX_CONNECTIONS) as tabs:
        leader = hand_off(replicas)

        assert_promise_is_kept(setup, tabs, leader)
        for tab in tabs:
            wait_for("the new leader", lambda tab=tab: leader in setup.browser.text(tab))


def fetch_fails_under_a_live_stream(setup: Setup, ui: str, replicas: dict[str, str]) -> None:
    browser = setup.browser
    with windows(setup, [f"{ui}/ui/"]) as tabs:
        [tab] = tabs
        wait_until_live(setup, tabs, "web-")
        browser.run(tab, BAD_GATEWAY)

        leader = hand_off(replicas)
        wait_for("the end of Live", lambda: "Out of date by" in status(setup, tab), PROMISE)

        with windows(setup, [f"{ui}/ui/"]) as working:
            wait_until_live(setup, working, leader)
        lease_left = browser.run(tab, LEASE_LEFT)
        browser.run(tab, COUNT_RENEWALS)
        wait_for("two heartbeats", lambda: browser.run(tab, "return renewals") > 2)
        assert browser.run(tab, LEASE_LEFT) == lease_left, "a heartbeat has renewed the lease of an earlier term"

        browser.run(tab, "window.fetch = realFetch")
        wait_until_live(setup, tabs, leader)


def put_released_locks(setup: Setup, count: int) -> None:
    def call(operation: str, **body: object) -> dict:
        headers = {"X-Amz-Target": f"DynamoDB_20120810.{operation}"}
        return request(setup.table.url, {"TableName": "locks", **body}, **headers)

    setup.fleet.run("lock", "lock-0", "--", "true")
    item = call("GetItem", Key={"key": {"S": "lock-0"}})["Item"]
    for number in range(1, count):
        call("PutItem", Item={**item, "key": {"S": f"lock-{number}"}})


def lock_is_taken_in_a_large_table(setup: Setup, ui: str) -> None:
    with windows(setup, [f"{ui}/ui/"]) as overview, windows(setup, [f"{ui}/ui/election?name=lock-1"]) as other_lock:
        setup.fleet.start("ci-7", "lock", "lock-7", "--", "sleep", "1000")
        try:
            assert_promise_is_kept(setup, overview, "ci-7")
            wait_until_live(setup, other_lock, "free")
        finally:
            setup.fleet.kill("ci-7")


def large_table_hangs(setup: Setup, ui: str) -> None:
    with windows(setup, [f"{ui}/ui/"]) as tabs:
        [tab] = tabs
        wait_for("the locks", lambda: "free" in setup.browser.text(tab, "h1"))

        setup.table.behave("hangs")
        try:
            wait_for("the outage", lambda: "unknown" in setup.browser.text(tab, "h1"), PROMISE)
            assert status(setup, tab).startswith("Some data is"), status(setup, tab)
            assert setup.browser.count(tab, "[data-state=unknown]"), "the header is not highlighted"
        finally:
            setup.table.behave("works")
        wait_for("the end of the outage", lambda: "free" in setup.browser.text(tab, "h1"))


def main() -> None:
    cases = Cases()
    with set_up() as setup:
        replicas = {name: setup.fleet.serve(name, "jobs") for name in ("web-a", "web-b")}
        wait_for("a leader", lambda: any(leads(url, "jobs") for url in replicas.values()))
        ui = setup.table.ui()

        cases.run("tabs that start hidden", hidden_tabs_hold_no_connections, setup, ui, replicas)
        if IS_DEEP:
            cases.run("six windows", streams_hold_all_connections, setup, ui, replicas)
        cases.run("a failed fetch under a live stream", fetch_fails_under_a_live_stream, setup, ui, replicas)
        every_page(cases, setup, ui, replicas["web-a"])

    with set_up() as setup:
        put_released_locks(setup, 300)
        ui = setup.table.ui()

        cases.run("a large table hangs", large_table_hangs, setup, ui)
        cases.run("a lock is taken in a large table", lock_is_taken_in_a_large_table, setup, ui)
    cases.finish()


main()
