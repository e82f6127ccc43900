"""What can't be read is unknown, and each page recovers by itself: outages.py PROGRAM MOCK_TABLE [WORD]"""
from collections.abc import Callable
from dataclasses import dataclass

from browser import Browser, wait_for
from cases import IS_DEEP, Cases, Setup, set_up
from mock_table import OUTAGES

CRONTAB = """
CRON_TZ=UTC
#: name=bill
0 0 29 2 * true
"""
# What says that something is well: green marks, countdowns, leases, and shards in their owners' colours.
HEALTHY = ".mark.good, [data-in], .lease, .tiles .owned, .shares"
FALSE_CLAIMS = ["is free", "Holderfree", "has a leader", "have a leader", "Stateowned", "no such", "Nothing uses"]
# A page must notice an outage, or its end, within this many seconds. That is well below the period of the scans.
PROMPTLY = 25
# A brief run has each outage once. The remaining one is that in which `ui` starts.
BRIEF_FOR_OPEN_PAGES = ["throttling", "expired credentials"]
BRIEF_FOR_OPENED_PAGES = ["no response"]


@dataclass
class Page:
    path: str
    # Texts that the page has while the table works.
    shows: tuple[str, ...]
    # A form shows what it will act on, and so is not updated.
    is_live: bool = True


PAGES = [
    Page("", ("have a leader", "web-a", "2 shards on 1 member", "1 job", "Holder", "free")),
    Page("election?name=jobs", ("Leaderweb-a",)),
    Page("election?name=deploy", ("Holderfree",)),
    Page("jobs?name=nightly", ("1 job. Leader: cron-a", "-02-29")),
    Page("job?name=nightly&job=bill", ("Leader: cron-a", "-02-29")),
    Page("shards?name=orders", ("2 shards on 1 member",)),
    Page("shard?name=orders&shard=0", ("Stateowned", "Checkpointnone")),
    Page("operate?do=pause&name=jobs", ("API token",), is_live=False),
    Page("operate-job?do=trigger&name=nightly&job=bill", ("API token",), is_live=False),
    Page("operate-shards?do=pause&name=orders", ("API token",), is_live=False),
]


class Windows:
    """One window for each page."""

    def __init__(self, browser: Browser, ui: str, pages: list[Page]) -> None:
        self.browser = browser
        # A browser opens only six connections to one host, and each live page needs one of them.
        hosts = [ui, ui.replace("127.0.0.1", "localhost")]
        urls = [f"{hosts[number % 2]}/ui/{page.path}" for number, page in enumerate(pages)]
        self.open = [(page, browser.open(url, "window")) for page, url in zip(pages, urls, strict=True)]

    def __enter__(self) -> Windows:
        return self

    def __exit__(self, *_: object) -> None:
        for _, tab in self.open:
            self.browser.close_tab(tab)

    def wait_until(self, what: str, holds: Callable[[Page, str], bool]) -> None:
        try:
            wait_for(what, lambda: all(holds(page, tab) for page, tab in self.open), PROMPTLY)
        except SystemExit as error:
            wrong = [(page, tab) for page, tab in self.open if not holds(page, tab)]
            texts = [f"/ui/{page.path}: {self.browser.text(tab)[:300]}" for page, tab in wrong]
            raise AssertionError("\n  ".join([str(error), *texts])) from None

    def is_well(self, page: Page, tab: str) -> bool:
        text = self.browser.text(tab)
        has_problem = self.browser.count(tab, ".problem:not([hidden]), .troubles") > 0
        return all(part in text for part in page.shows) and not has_problem

    def is_unknown(self, _: Page, tab: str) -> bool:
        text = self.browser.text(tab)
        has_claim = any(claim in text for claim in FALSE_CLAIMS) or "free" in self.browser.text(tab, ".owner")
        return "unknown" in text and not has_claim and self.browser.count(tab, HEALTHY) == 0


def start_services(setup: Setup) -> None:
    setup.fleet.serve("web-a", "jobs")
    setup.fleet.run("lock", "deploy", "--", "true")
    setup.fleet.cron("cron-a", "nightly", CRONTAB)
    setup.fleet.member("web-b", "orders", "--shards", "2")


def opened_before_their_subjects_exist(setup: Setup, ui: str) -> None:
    with Windows(setup.browser, ui, PAGES) as windows:
        start_services(setup)
        windows.wait_until("the subjects", windows.is_well)


def open_during_outage(setup: Setup, ui: str, behaviour: str) -> None:
    with Windows(setup.browser, ui, [page for page in PAGES if page.is_live]) as windows:
        windows.wait_until("before the outage", windows.is_well)
        setup.table.behave(behaviour)
        try:
            windows.wait_until("during the outage", windows.is_unknown)
        finally:
            setup.table.behave("works")
        windows.wait_until("after the outage", windows.is_well)


def opened_in_outage(setup: Setup, start_ui: Callable[[], str], behaviour: str) -> None:
    setup.table.behave(behaviour)
    try:
        with Windows(setup.browser, start_ui(), PAGES) as windows:
            windows.wait_until("during the outage", windows.is_unknown)
            setup.table.behave("works")
            windows.wait_until("after the outage", windows.is_well)
    finally:
        setup.table.behave("works")


def read_by_a_viewer(setup: Setup, ui: str) -> None:
    setup.table.behave(setup.table.policy_of("viewer"))
    try:
        with Windows(setup.browser, ui, PAGES) as windows:
            windows.wait_until("the pages", windows.is_well)
    finally:
        setup.table.behave("works")


def jobs_without_a_leader(setup: Setup, ui: str) -> None:
    with Windows(setup.browser, ui, [page for page in PAGES if page.path.startswith("job")]) as windows:
        setup.fleet.kill("cron-a")
        windows.wait_until("no leader", lambda _, tab: "No leader" in setup.browser.text(tab))
        windows.wait_until("no green mark", lambda _, tab: setup.browser.count(tab, ".mark.good") == 0)


def main() -> None:
    cases = Cases()
    with set_up() as setup:
        ui = setup.table.ui()
        cases.run("pages that are opened before their subjects exist", opened_before_their_subjects_exist, setup, ui)
        if "web-a" not in setup.fleet.processes:
            start_services(setup)
        setup.fleet.kill("ui")

        ui = setup.table.ui()
        for name, behaviour in OUTAGES.items():
            if IS_DEEP or name in BRIEF_FOR_OPEN_PAGES:
                cases.run(f"open pages: {name}", open_during_outage, setup, ui, behaviour)
            if IS_DEEP or name in BRIEF_FOR_OPENED_PAGES:
                cases.run(f"pages that are opened: {name}", opened_in_outage, setup, lambda: ui, behaviour)
        failing = OUTAGES["status 500"]
        cases.run("`ui` starts in an outage", opened_in_outage, setup, lambda: setup.table.ui("late-ui"), failing)
        cases.run("a role that may not write", read_by_a_viewer, setup, ui)
        cases.run("jobs without a leader", jobs_without_a_leader, setup, ui)
    cases.finish()


main()
