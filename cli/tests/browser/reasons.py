"""Whatever needs attention says why: reasons.py PROGRAM MOCK_TABLE [WORD]"""
import json
import re
import signal
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from browser import wait_for
from cases import IS_DEEP, Cases, Setup, set_up
from fleet import TOKEN

CRONTAB = """
CRON_TZ=UTC
#: name=slow
0 0 29 2 * sleep 1000
#: name=quick
0 0 29 2 * true
#: name=daily
0 0 * * * sleep 0.2
#: name=retried retry=1:1h
0 0 29 2 * exit 3
"""
FAILS_FOR_SHARD_1 = '[ "$ELECTION_SHARD" = 1 ] && exit 3; exec sleep 1000'
SEND = """
for (const [name, text] of Object.entries(arguments[0])) document.forms[0][name].value = text;
document.forms[0].requestSubmit();
"""


def send(setup: Setup, tab: str, form: str, **fields: str) -> None:
    """Sends a form, and waits for the page with its final result."""
    setup.browser.go(tab, form)
    wait_for("the form", lambda: setup.browser.count(tab, "form.confirm"))
    setup.browser.run(tab, SEND, {**fields, "token": TOKEN})
    wait_for("the result", lambda: (shown := results(setup, tab)) and "In progress" not in shown[0])


def results(setup: Setup, tab: str) -> list[str]:
    """The results of the requests that a page shows, latest first."""
    script = "return [...document.querySelectorAll('[id^=request-] strong')].map((result) => result.textContent)"
    return setup.browser.run(tab, script)


def shows(setup: Setup, tab: str, url: str, text: str) -> str:
    """Opens a page, and returns its text as soon as that has `text`."""
    setup.browser.go(tab, url)
    return wait_for(f"{text!r} on {url}", lambda: text in (shown := setup.browser.text(tab)) and shown)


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
    assert "4 jobs" in page, "the overview lacks the jobs"


def each_request_is_slow(setup: Setup, ui: str) -> None:
    """Two requests in a row take longer than the limit for one. The table works, so nothing may be unknown."""
    expected = {
        "shards?name=orders": "exit code 3",
        "shard?name=orders&shard=1": "exit code 3",
        "operate-shards?do=pause&name=orders&shard=1": "API token",
        "operate-shards?do=set-checkpoint&name=orders&shard=1": "API token",
        "jobs?name=nightly": "4 jobs",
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


def runs_are_cancelled(setup: Setup, tab: str, ui: str) -> None:
    count = 2 if IS_DEEP else 1
    for _ in range(count):
        setup.fleet.jobs("nightly", "trigger", "slow")
        wait_for("the run", lambda: re.search("slow.*running", setup.fleet.jobs("nightly", "list")))
        send(setup, tab, f"{ui}operate-job?do=cancel&name=nightly&job=slow")

    page = shows(setup, tab, f"{ui}job?name=nightly&job=slow", f"Runs{count}")
    assert "an operator cancelled it" in page and "failures" not in page, page
    assert not setup.browser.count(tab, ".problem, .mark.bad"), page
    shows(setup, tab, ui, "4 jobs")
    assert "nightly" not in setup.browser.text(tab, "#problems"), setup.browser.text(tab)


def triggered_run_ends(setup: Setup, tab: str, ui: str) -> None:
    page = f"{ui}job?name=nightly&job=quick"
    send(setup, tab, f"{ui}operate-job?do=trigger&name=nightly&job=quick")
    first = results(setup, tab)

    shows(setup, tab, page, "succeeded")

    assert results(setup, tab) == first, f"{first} has become {results(setup, tab)}"
    assert "will run" not in first[0], first


def another_operator_pauses(setup: Setup, tab: str, ui: str) -> None:
    page = f"{ui}job?name=nightly&job=quick"
    send(setup, tab, f"{ui}operate-job?do=pause&name=nightly&job=quick", by="alice")
    send(setup, tab, f"{ui}operate-job?do=resume&name=nightly&job=quick")
    wait_for("the resume", lambda: setup.browser.count(tab, "a[href*='do=pause']"))
    before = results(setup, tab)

    setup.fleet.jobs("nightly", "pause", "quick", "--by", "bob", "--reason", "a test")
    shows(setup, tab, page, "paused by bob")

    assert results(setup, tab) == before, f"{before} has become {results(setup, tab)}"


def run_waits_for_retry(setup: Setup, tab: str, ui: str) -> None:
    setup.fleet.jobs("nightly", "trigger", "retried")

    page = shows(setup, tab, f"{ui}job?name=nightly&job=retried", "retrying")

    assert setup.browser.count(tab, "h1 .mark.warning"), page
    # A retry may still succeed, so it alarms nobody.
    setup.fleet.run("jobs", "nightly", "list")


def backfill_has_short_runs(setup: Setup, tab: str, ui: str) -> None:
    def ended_runs() -> int:
        jobs = json.loads(setup.fleet.jobs("nightly", "list", "--json"))["jobs"]
        return next(job["runs"] for job in jobs if job["name"] == "daily")

    command = "jobs nightly cancel-backfill daily"
    setup.fleet.jobs("nightly", "backfill", "daily", "2020-01-01", "2021-01-01")
    try:
        assert command in shows(setup, tab, f"{ui}job?name=nightly&job=daily", "left to backfill"), "the job's page"
        shows(setup, tab, f"{ui}operate-job?do=cancel&name=nightly&job=daily", command)
        runs = ended_runs()
        wait_for("the end of the run that the form shows", lambda: ended_runs() > runs + 1)
        setup.browser.run(tab, SEND, {"token": TOKEN})
        refusal = wait_for("the refusal", lambda: setup.browser.text(tab, "#form-error"))
    finally:
        setup.fleet.run(*command.split())

    assert command in refusal and "Open the form again" not in refusal, refusal


def shard_name_is_mistyped(setup: Setup, tab: str, ui: str) -> None:
    setup.fleet.member("web-b", "tenants", "--shard-names", "eu", "us")
    wait_for("the group", lambda: "web-b" in setup.fleet.run("shards", "tenants", "list", statuses=(0, 1)))
    setup.fleet.run("shards", "tenants", "add", "us ")
    shows(setup, tab, f"{ui}shards?name=tenants", "3 shards")

    for typed, meant in ("eu+", "eu"), ("us+", "us "):
        shows(setup, tab, f"{ui}shard?name=tenants&shard={typed}", "Checkpoint")
        assert setup.browser.text(tab, "h1") == f"Shard {meant} of tenants", setup.browser.text(tab)

    shows(setup, tab, f"{ui}shard?name=tenants&shard=ue", 'no shard "ue"')
    send(setup, tab, f"{ui}operate-shards?do=set-checkpoint&name=tenants&shard=ue", value="7")
    assert results(setup, tab) == ['Done: the checkpoint is set, but the group has no shard "ue"'], results(setup, tab)
    assert "1 byteSaved" in setup.browser.text(tab, "#facts"), setup.browser.text(tab)


def only_member_dies(setup: Setup, tab: str, ui: str) -> None:
    group = ["--name", "lonely", "--shards", "1", "--id", "web-c", "--rebalance-delay", "0", "--timing", "fast"]
    setup.fleet.start("web-c", "run", *group, "--", "sleep", "1000")
    shows(setup, tab, f"{ui}shard?name=lonely&shard=0", "web-c")

    setup.fleet.kill("web-c")

    page = shows(setup, tab, f"{ui}shard?name=lonely&shard=0", "unowned")
    assert "Start a member" in page, page
    page = shows(setup, tab, f"{ui}shards?name=lonely", "unowned")
    assert "1 shard on 0 live members, 1 lost" in page, page


def shard_kills_its_members(setup: Setup, tab: str, ui: str) -> None:
    """Real crashes would take minutes to single a shard out, so this writes their result into the map."""
    setup.fleet.member("web-d", "poison", "--shards", "2")
    shows(setup, tab, f"{ui}shard?name=poison&shard=1", "web-d")
    key = {"key": {"S": "poison#shards"}}
    stored = json.loads(setup.table.send("GetItem", Key=key)["Item"]["shardMap"]["S"])
    stored |= {"revision": stored["revision"] + 1, "history": "aaaz", "crashes": [1, 1, 1, stored["revision"]]}
    values = {":map": {"S": json.dumps(stored)}, ":version": {"S": "edited"}}
    update = "SET shardMap = :map, recordVersionNumber = :version"
    setup.table.send("UpdateItem", Key=key, UpdateExpression=update, ExpressionAttributeValues=values)

    page = shows(setup, tab, f"{ui}shard?name=poison&shard=1", "failing")
    assert "Members keep crashing" in page and "shards poison pause 1" in page, page
    page = shows(setup, tab, f"{ui}shard?name=poison&shard=0", "owned")
    assert "crashing" not in page, page


def record_is_damaged(setup: Setup, tab: str, ui: str) -> None:
    setup.fleet.run("lock", "deploy", "--", "true")
    damage = {"UpdateExpression": "SET leaseDuration = :text", "ExpressionAttributeValues": {":text": {"S": "soon"}}}
    setup.table.send("UpdateItem", Key={"key": {"S": "deploy"}}, **damage)

    page = shows(setup, tab, f"{ui}election?name=deploy", "damaged")
    assert "leaseDuration" in page and "repair deploy --above" in page, page
    assert "Leader" not in page and "Hand off" not in page, page

    page = shows(setup, tab, f"{ui}operate?do=pause&name=deploy", "leaseDuration")
    assert "repair deploy --above" in page and "The table can't be read" not in page, page
    shows(setup, tab, ui, "Damaged record")


def map_is_damaged(setup: Setup, tab: str, ui: str) -> None:
    item = {"key": "broken#shards", "ownerName": "web-e", "leaseDuration": "1000", "recordVersionNumber": "v"}
    item |= {"isReleased": "1", "shardMap": "damaged"}
    setup.table.send("PutItem", Item={name: {"S": text} for name, text in item.items()})

    for path in "shards?name=broken", "operate-shards?do=pause&name=broken":
        page = shows(setup, tab, ui + path, "damaged")
        assert "shards NAME repair" in page and "The table can't be read" not in page, page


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
        cases.run("runs are cancelled", runs_are_cancelled, setup, tab, ui)
        cases.run("a result stays: a triggered run ends", triggered_run_ends, setup, tab, ui)
        cases.run("a result stays: another operator pauses", another_operator_pauses, setup, tab, ui)
        cases.run("a run waits for its retry", run_waits_for_retry, setup, tab, ui)
        cases.run("a backfill has short runs", backfill_has_short_runs, setup, tab, ui)
        cases.run("a shard's name is mistyped", shard_name_is_mistyped, setup, tab, ui)
        cases.run("a shard's only member dies", only_member_dies, setup, tab, ui)
        cases.run("a shard kills its members", shard_kills_its_members, setup, tab, ui)
        cases.run("a record is damaged", record_is_damaged, setup, tab, ui)
        cases.run("a map is damaged", map_is_damaged, setup, tab, ui)
    cases.finish()


main()
