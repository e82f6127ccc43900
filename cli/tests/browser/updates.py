"""Live updates don't disturb a person: updates.py PROGRAM MOCK_TABLE [WORD]"""
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from browser import wait_for
from cases import Cases, Setup, set_up
from fleet import leads
from mock_table import OUTAGES

TASK_ARN = "arn:aws:ecs:eu-central-1:123456789012:task/production/0123456789abcdef0123456789abcdef"
# A name that a shell command must quote.
DEAD = "team@eu"
NAMES = ["Billing", *(f"service-{number}" for number in range(16))]
CRONTAB = "CRON_TZ=UTC\n" + "".join(f"#: name={name}\n0 0 29 2 * sleep 1000\n" for name in NAMES)
AT_POINT = "return document.elementFromPoint(...arguments).closest('a')?.textContent ?? null"
TYPED = "const { id, value, selectionStart } = document.activeElement; return [id, value, selectionStart]"


@contextmanager
def window(setup: Setup, url: str) -> Iterator[str]:
    tab = setup.browser.open(url, "window")
    try:
        yield tab
    finally:
        setup.browser.close_tab(tab)


def wait_for_text(setup: Setup, tab: str, text: str) -> None:
    wait_for(text, lambda: text in setup.browser.text(tab))


def search_ignores_case(setup: Setup, url: str) -> None:
    with window(setup, url) as tab:
        wait_for("the match", lambda: "Billing" in setup.browser.text(tab, "tbody"), 10)
        assert setup.browser.count(tab, "tbody tr") == 1, setup.browser.text(tab, "tbody")


def typed_text_stays(setup: Setup, url: str, field: str) -> None:
    """An outage adds and removes most parts of a page."""
    browser = setup.browser
    with window(setup, url) as tab:
        wait_for("the field", lambda: browser.count(tab, f"#{field}") and not browser.count(tab, ".problem"))
        browser.run(tab, "document.getElementById(arguments[0]).focus()", field)
        browser.press(*"bil")
        place = browser.centre(tab, f"#{field}")

        setup.table.behave(OUTAGES["status 500"])
        try:
            wait_for("the outage", lambda: browser.count(tab, ".problem, .troubles"))
            assert browser.run(tab, TYPED) == [field, "bil", 3], browser.run(tab, TYPED)
            assert_near(browser.centre(tab, f"#{field}"), place)
        finally:
            setup.table.behave("works")
        wait_for("the end of the outage", lambda: not browser.count(tab, ".problem, .troubles"), 70)
        assert browser.run(tab, TYPED) == [field, "bil", 3], browser.run(tab, TYPED)


def assert_near(place: list[int], expected: list[int]) -> None:
    assert abs(place[1] - expected[1]) <= 2, f"it has moved from {expected} to {place}"


def target_stays(setup: Setup, url: str, link: str, change: Callable[[], object], text: str, has_mouse: bool) -> None:
    """After `change` the page shows `text`. A page can't know where a finger aims, so only its layout helps there."""
    browser = setup.browser
    with window(setup, url) as tab:
        browser.look(*((1200, 1000) if has_mouse else (390, 1400)), "light")
        wait_for("the link", lambda: browser.count(tab, link))
        x, y = browser.centre(tab, link)
        if has_mouse:
            browser.mouse({"type": "pointerMove", "x": x, "y": y})
        before = browser.run(tab, AT_POINT, x, y)

        change()
        wait_for_text(setup, tab, text)

        after = browser.run(tab, AT_POINT, x, y)
        assert before and after == before, f"{before} has turned into {after}"


def content_stays_when_the_page_goes_live(setup: Setup, url: str) -> None:
    top_with_status = """document.getElementById("live").textContent = arguments[0];
        return document.querySelector("main").getBoundingClientRect().top"""
    with window(setup, url) as tab:
        wait_for("the stream", lambda: setup.browser.text(tab, "#live") == "Live")
        for width in 360, 390, 600, 1200:
            setup.browser.look(width, 800, "light")
            tops = [setup.browser.run(tab, top_with_status, status) for status in ("Read at 08:00:00 UTC", "Live")]
            assert tops[0] == tops[1], f"at {width} px, the content moves from {tops[0]} to {tops[1]}"


def fits_a_phone(setup: Setup, url: str) -> None:
    with window(setup, url) as tab:
        setup.browser.look(390, 800, "light")
        wait_for_text(setup, tab, "sends no more heartbeats")
        width = setup.browser.run(tab, "return document.documentElement.scrollWidth")
        assert width <= 390, f"{width} px"


def advice_has_no_backticks(setup: Setup, url: str) -> None:
    with window(setup, url) as tab:
        wait_for_text(setup, tab, "sends no more heartbeats")
        assert f"unlock '{DEAD}'" in setup.browser.text(tab, "code"), setup.browser.text(tab, ".problem")


def mark_of_a_lost_lease_stays(setup: Setup, url: str) -> None:
    with window(setup, url) as tab:
        wait_for_text(setup, tab, "1 lease was lost")
        first = setup.browser.text(tab, ".margins figcaption")
        time.sleep(4)
        later = setup.browser.text(tab, ".margins figcaption")
        assert later == first, f"the chart has changed from {first} to {later}"


def main() -> None:
    cases = Cases()
    with set_up() as setup:
        fleet = setup.fleet
        dead = fleet.serve(TASK_ARN, DEAD)
        for name in NAMES:
            fleet.run("lock", name, "--", "true")
        fleet.serve("web-a", "jobs")
        fleet.cron("cron-a", "nightly", CRONTAB)
        fleet.member("web-b", "orders", "--shards", "2")
        wait_for("the leader", lambda: leads(dead, DEAD))
        ui = f"{setup.table.ui()}/ui/"
        jobs = f"{ui}jobs?name=nightly"

        cases.run("search of the overview", search_ignores_case, setup, f"{ui}?search=billing")
        cases.run("search of the jobs", search_ignores_case, setup, f"{jobs}&search=bILL")
        cases.run("typing in the overview", typed_text_stays, setup, ui, "search")
        cases.run("typing in the jobs", typed_text_stays, setup, jobs, "search")
        cases.run("typing in a group", typed_text_stays, setup, f"{ui}shards?name=orders", "shard")

        cases.run("a page goes live", content_stays_when_the_page_goes_live, setup, jobs)
        for job, has_mouse in ("service-1", True), ("service-2", False):
            name = f"aim at a job's button with a {'mouse' if has_mouse else 'finger'}"
            cases.run(name, target_stays, setup, f"{ui}job?name=nightly&job={job}", "a[href*='do=trigger']",
                      lambda job=job: fleet.jobs("nightly", "trigger", job), "running", has_mouse)
        cases.run("aim at a shard's button with a finger", target_stays, setup, f"{ui}shard?name=orders&shard=0",
                  "a[href*='do=pause']", lambda: fleet.run("shards", "orders", "pause", "0"), "Statepaused", False)
        cases.run("aim at a job in the list", target_stays, setup, jobs, "#job-service-10 a",
                  lambda: fleet.jobs("nightly", "pause", "service-9", "--reason", "a test"), "1 paused", True)
        cases.run("aim at an election in the overview", target_stays, setup, ui, "#row-nightly a",
                  lambda: fleet.run("pause", "jobs", "--yes"), "Paused by", True)

        election = f"{ui}election?name={DEAD}"
        with window(setup, election) as tab:
            wait_for_text(setup, tab, "Lowest lease left")
        fleet.kill(TASK_ARN)
        cases.run("a task's ARN in the overview", fits_a_phone, setup, ui)
        cases.run("a task's ARN in an election", fits_a_phone, setup, election)
        cases.run("advice with a quoted name", advice_has_no_backticks, setup, election)
        cases.run("mark of a lost lease", mark_of_a_lost_lease_stays, setup, election)
    cases.finish()


main()
