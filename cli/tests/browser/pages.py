"""The pages in a real browser: pages.py PROGRAM ACCESSIBILITY_CHECKER"""
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import urlsplit

from browser import Browser, wait_for
from cleanup import cleanup
from fleet import TOKEN, Fleet, instruct, leads
from proxy import Proxy

program, checker = (Path(argument).resolve() for argument in sys.argv[1:3])
place = Path(tempfile.mkdtemp())
HOSTILE = "<script>document.title='hacked'</script><img src=x onerror=document.title='hacked'>"
TAB = "\ue004"
CRONTAB = """
CRON_TZ=UTC
#: name=bill
0 0 29 2 * exit 3
#: name=export
0 0 1 1 * case $JOB_SCHEDULED_AT in 202[23]*) sleep 1000; esac
#: name=tick
@every 1s true
"""
# What the browser has shown.
WATCH = """
window.seen = {};
const look = () => document.querySelectorAll('[data-name]').forEach(({ dataset }) => {
  const key = `${dataset.name} ${dataset.leader}`;
  window.seen[key] = true;
});
const all = { subtree: true, childList: true, attributes: true };
new MutationObserver(look).observe(document.querySelector('main'), all);
look();
"""
KEYBOARD = """
window.reachable = [...document.querySelectorAll('a[href], button, input:not([type=hidden], [hidden]), [tabindex]')];
window.focused = reachable.map(() => 'not reached');
document.addEventListener('focusin', ({ target }) => {
  const style = getComputedStyle(target);
  const isVisible = style.outlineStyle !== 'none' && parseFloat(style.outlineWidth) >= 2;
  window.focused[reachable.indexOf(target)] = isVisible ? 'visible' : 'no outline';
});
document.activeElement.blur();
return reachable.map((element) => element.outerHTML.slice(0, 80));
"""
INJECT = """
const script = document.createElement('script');
script.textContent = 'window.hacked = 1';
document.body.append(script);
script.remove();
return window.hacked ?? null;
"""
# A proxy that can't reach the server: the title, whether all ages go on, and whether its page is shown.
BAD_GATEWAY = """
while (isLoading) await new Promise((resolve) => setTimeout(resolve, 10));
const read = window.fetch;
window.fetch = async () => new Response("<title>502</title><main>Bad gateway</main>", { status: 502 });
const before = loaded;
await load();
window.fetch = read;
return [document.title, loaded === before, main.textContent.includes("Bad gateway")];
"""
# For each place that shows a text, the number of lines that the text takes.
LINES_OF_TEXT = """
const places = [...document.querySelectorAll('td, dd')].filter((place) => place.textContent === arguments[0]);
return places.map((place) => {
  const range = document.createRange();
  range.selectNodeContents(place);
  return range.getClientRects().length;
});
"""
CHECK = """
const report = await new ace.Checker().check(document, ['WCAG_2_2']);
return report.results.filter(({ value }) => value[0] === 'VIOLATION' && value[1] === 'FAIL')
  .map(({ ruleId, message, snippet }) => `${ruleId}: ${message} ${snippet}`);
"""


def submit(browser: Browser, tab: str, url: str, action: str, **fields: str) -> None:
    """Goes from an election's page to the form of an action, and fills it in by keyboard."""
    browser.go(tab, f"{url}/ui/election?name=jobs")
    fill_in(browser, tab, action, **fields, token=TOKEN)
    wait_for("what was asked", lambda: fields["by"] in result(browser, tab))


def fill_in(browser: Browser, tab: str, action: str, **fields: str) -> None:
    link = f".actions a[href*='do={action}&']"
    wait_for("the action", lambda: browser.run(tab, "return !!document.querySelector(arguments[0])", link))
    browser.run(tab, "document.querySelector(arguments[0]).click()", link)
    wait_for("the form", lambda: browser.run(tab, "return !!document.querySelector('form.confirm')"))
    for name, text in fields.items():
        browser.run(tab, "document.getElementById(arguments[0]).focus()", name)
        browser.press(*text)
    browser.press("\ue007")


def result(browser: Browser, tab: str) -> str:
    """What the page says of the latest request."""
    return browser.run(tab, "return document.querySelector('[id^=request-]')?.textContent") or ""


def check_refusal(browser: Browser, tab: str, urls: list[str], ui: str) -> None:
    """A transfer to a candidate that does not exist: the page says why, without a reload, and the leader stays."""
    leader = next(url for url in urls if leads(url, "jobs"))
    submit(browser, tab, ui, "transfer", to="web-77", by=HOSTILE, reason=HOSTILE)
    refused = wait_for("the refusal", lambda: "Refused" in (text := result(browser, tab)) and text)
    assert "web-77 did not accept the leadership of jobs in time" in refused, refused
    assert refused.count(HOSTILE) == 2, refused
    assert leads(leader, "jobs"), "the leader has changed"
    assert browser.run(tab, "return [document.title, document.images.length]") == ["jobs · Elections", 1]


def check_pause(browser: Browser, tab: str, urls: list[str], ui: str, pages: dict[str, str]) -> None:
    """All pages say who has paused an election and why, until somebody resumes it."""
    submit(browser, tab, ui, "pause", by="alice", reason="new kernel")
    paused = "return document.querySelector('p.paused, ul.paused')?.textContent ?? ''"
    for shown in (tab, *pages.values()):
        wait_for("the pause", lambda: all(word in browser.run(shown, paused) for word in ("by alice", ": new kernel")))
    wait_for("no leader", lambda: not any(leads(url, "jobs") for url in urls))
    submit(browser, tab, urls[0], "resume", by="bob")
    wait_for("a leader", lambda: any(leads(url, "jobs") for url in urls))
    for shown in (tab, *pages.values()):
        wait_for("the end of the pause", lambda: not browser.run(shown, paused))


def check_handoff(browser: Browser, form: str, urls: list[str], ui: str, pages: dict[str, str]) -> None:
    """Hands off from the page of `ui`. Each open page shows the new leader without a reload."""
    new = max(urls, key=lambda url: not leads(url, "jobs"))
    for tab in pages.values():
        browser.run(tab, WATCH)
    focused = "return document.activeElement.textContent"
    assert browser.run(pages["ui"], f"document.querySelector('#row-jobs a').focus(); {focused}") == "jobs"
    submit(browser, form, ui, "hand-off", by="alice")
    wait_for("the next leader", lambda: leads(new, "jobs"))
    name = "web-b" if new == urls[1] else "web-a"
    for title, tab in pages.items():
        wait_for(title, lambda: browser.run(tab, "return window.seen[arguments[0]]", f"jobs {name}"))
        news = browser.run(tab, "return document.getElementById('news').textContent")
        assert f"jobs: {name} leads" in news, news
    assert browser.run(pages["ui"], focused) == "jobs", "a change takes the focus away"
    wait_for("the result", lambda: f"Done: {name} leads" in result(browser, form))
    assert browser.run(form, "return document.cookie") == ""


def check_shards(browser: Browser, fleet: Fleet, ui: str) -> str:
    """The map follows a join and a pause without a reload. Returns its page."""
    tab = browser.open(f"{ui}/ui/", "window")
    link = wait_for("the group", lambda: browser.run(tab, "return document.querySelector('#groups a')?.href"))
    assert "#member#" not in browser.run(tab, "return document.body.textContent")
    browser.go(tab, link)
    fills = "return [...document.querySelectorAll(arguments[0])].map((shape) => getComputedStyle(shape).fill).sort()"
    wait_for("one owner", lambda: browser.run(tab, fills, ".owned rect") == browser.run(tab, fills, ".chip rect") * 3)
    fleet.member("web-d", "tenants", "--shard-names")
    subprocess.run([*fleet.words, "shards", "tenants", "pause", HOSTILE], check=True, stdout=subprocess.DEVNULL)
    wait_for("the pause", lambda: browser.run(tab, fills, ".tiles .paused rect") == ["none"])
    wait_for("two owners", lambda: browser.run(tab, fills, ".owned rect") == browser.run(tab, fills, ".chip rect"))
    assert HOSTILE in browser.run(tab, "return document.querySelector('.tiles .paused').textContent")
    assert browser.run(tab, "return [document.title, document.images.length]") == ["tenants · Shards", 1]
    return tab


def check_checkpoint(browser: Browser, fleet: Fleet, ui: str) -> str:
    """The tile of a paused shard leads to its page, on which its checkpoint is set. Returns that page."""
    tab = browser.open(f"{ui}/ui/shards?name=tenants", "window")
    browser.go(tab, wait_for("the tile", lambda: browser.run(tab, "return document.querySelector('.tiles .paused a')?.href")))
    fill_in(browser, tab, "set-checkpoint", value=HOSTILE, token=TOKEN)
    facts = "return document.querySelector('#facts')?.textContent ?? ''"
    wait_for("the checkpoint", lambda: all(text in browser.run(tab, facts) for text in (f"{len(HOSTILE)} bytes", "Saved")))
    saved = subprocess.run([*fleet.words, "shards", "tenants", "checkpoint", HOSTILE], check=True, capture_output=True)
    assert saved.stdout.decode() == HOSTILE, saved
    assert browser.run(tab, "return [document.title, document.images.length]") == [f"Shard {HOSTILE} of tenants", 1]
    return tab


def check_jobs(browser: Browser, fleet: Fleet, ui: str, cron: str) -> dict[str, str]:
    """Jobs are triggered and paused with the token alone, and open pages follow. Returns these pages."""
    def shows(tab: str, place: str, *texts: str) -> None:
        script = "return document.querySelector(arguments[0])?.textContent ?? ''"
        wait_for(f"{texts} in {place}", lambda: all(text in browser.run(tab, script, place) for text in texts))

    def click(tab: str, link: str) -> None:
        browser.go(tab, wait_for(link, lambda: browser.run(tab, "return document.querySelector(arguments[0])?.href", link)))

    every, one = browser.open(f"{ui}/ui/", "window"), browser.open(f"{cron}/ui/election?name=nightly", "window")
    for tab in every, one:
        click(tab, "a[href^='jobs?']")
        shows(tab, "#job-bill", "-02-29 00:00:00 UTC")
    click(one, "#job-bill a")
    shows(one, "main", "It has not run yet", "--api-token-file")
    browser.go(one, f"{ui}/ui/job?name=nightly&job=bill")
    fill_in(browser, one, "trigger", token="wrong")
    shows(one, "form.confirm [role=alert]", "token is wrong")
    browser.run(one, "document.getElementById('token').select()")
    browser.press(*TOKEN, "\ue007")
    shows(one, "main:not(:has(form)) h1", "bill")
    shows(one, "tbody", "failed", "code 3")
    shows(every, "#job-bill", "failed after")
    shows(every, "#job-export", "running", "2 left to backfill, of 5")
    shows(one, "#facts", "Last failure", " on ", "exit code 3")
    browser.go(one, f"{ui}/ui/job?name=nightly&job=export")
    fill_in(browser, one, "cancel", token=TOKEN)
    shows(one, "tbody", "cancelled", "an operator cancelled it")
    shows(every, "#job-export", "running", "1 left to backfill, of 5")
    browser.go(one, f"{ui}/ui/job?name=nightly&job=bill")
    fill_in(browser, one, "pause", by="alice", reason=HOSTILE, token=TOKEN)
    shows(every, "#job-bill", "paused by alice", HOSTILE)
    shows(one, "[id^=request-]", "Done: paused")
    fleet.kill("cron-a")
    fill_in(browser, one, "resume", token=TOKEN)
    shows(every, "p.problem", "tick is overdue", "bill is failing", "retire nightly")
    shows(every, "#job-tick", "overdue by", "no leader")
    shows(every, "#job-export", "interrupted")
    shows(one, "#facts", "Runs1")  # the wrong token has triggered none
    return {"jobs": every, "job": one}


def check_proxy(browser: Browser, server: str) -> None:
    """Behind nginx a page is live. Behind a proxy that holds its stream back it polls, and without one it looks old."""
    state = "return [document.body.dataset.state, document.getElementById('live').textContent]"
    paused = "return !!document.querySelector('ul.paused')"
    proxy = Proxy(place, server)
    try:
        live, polled = (browser.open(f"{proxy.url}{path}/ui/", "window") for path in ("", "/buffered"))
        wait_for("a live page", lambda: browser.run(live, state) == ["live", "Live"])
        wait_for("a page that polls", lambda: browser.run(polled, state) == ["polled", "Not live. Updated every 2 s."])
        instruct(server, "pause", "orders/eu", by="alice")
        for tab in live, polled:
            wait_for("the pause", lambda: browser.run(tab, paused))
        check_looks(browser, polled)
    finally:
        proxy.close()
    for tab in live, polled:
        wait_for("an old page", lambda: browser.text(tab, "#live").startswith("Out of date by"))
        assert browser.run(tab, "return getComputedStyle(document.querySelector('main')).filter") == "grayscale(1)"
        browser.close_tab(tab)


def check_bad_gateway(browser: Browser, tab: str) -> None:
    """The page of a proxy changes nothing, and makes no heartbeat younger."""
    found = browser.run(tab, f"return (async () => {{ {BAD_GATEWAY} }})()")
    assert found == ["jobs · Elections", True, False], found


def check_keyboard(browser: Browser, tab: str) -> int:
    """Each link, button and field is reached by the key Tab, and shows that it has the focus."""
    reachable = browser.run(tab, KEYBOARD)
    browser.press(*[TAB] * (len(reachable) + 1))
    focused = list(zip(reachable, browser.run(tab, "return window.focused")))
    assert all(result == "visible" for _, result in focused), focused
    return len(focused)


def check_looks(browser: Browser, tab: str) -> None:
    """Fits on a phone, follows the colours of the system, and has no serious obstacle in either."""
    backgrounds = set()
    browser.run(tab, checker.read_text() + "\nwindow.ace = ace;")
    for width, height, scheme in ((1200, 800, "light"), (1200, 800, "dark"), (375, 700, "light")):
        browser.look(width, height, scheme)
        size = browser.run(tab, "return [document.documentElement.scrollWidth, innerWidth]")
        assert size[0] <= width == size[1], f"{size} at {width}"
        backgrounds.add(browser.run(tab, "return getComputedStyle(document.body).backgroundColor"))
        findings = browser.run(tab, f"return (async () => {{ {CHECK} }})()")
        assert not findings, "\n".join(findings)
    assert len(backgrounds) == 2, backgrounds


def check_long_token(browser: Browser, fleet: Fleet) -> None:
    """A fencing token as after a restore stays on one line, because its first line would look like a smaller token."""
    token = 1798979840001
    repair = ["--fence-record", "repair", "restored", "--yes", "--above", str(token - 1)]
    subprocess.run([*fleet.words, *repair], check=False, capture_output=True)
    url = fleet.serve("web-e", "restored", extra_options=["--fence-record"])

    for path in ("/ui/", "/ui/election?name=restored"):
        tab = browser.open(url + path, "window")
        for width in (320, 375, 780, 900, 1200):
            browser.look(width, 800, "light")
            lines = wait_for("the fencing token", lambda: browser.run(tab, LINES_OF_TEXT, str(token)))
            assert set(lines) == {1}, f"{path} at {width}: {lines}"
            page_width = browser.run(tab, "return document.documentElement.scrollWidth")
            assert page_width <= width, f"{path} at {width}: {page_width}"
        browser.close_tab(tab)


def check_isolation(browser: Browser, tab: str, hosts: set[str]) -> None:
    """Text of records is text. The page asks no other host, logs no error, and runs no script but its own."""
    assert HOSTILE in browser.run(tab, "return document.body.textContent")
    assert browser.run(tab, "return [document.scripts.length, document.images.length]") == [1, 1]
    requests = [entry["message"] for entry in browser.log("performance") if "requestWillBeSent\"" in entry["message"]]
    urls = [message.split('"url":"')[1].split('"')[0] for message in requests]
    others = [url for url in urls if url.startswith(("http", "ws")) and urlsplit(url).netloc not in hosts]
    assert urls and not others, f"{len(urls)} requests, also to {others}"
    logged = browser.log("browser")
    assert not logged, logged
    assert browser.run(tab, INJECT) is None
    assert any("Content Security Policy" in entry["message"] for entry in browser.log("browser")), "nothing is logged"


def main() -> None:
    start = time.monotonic()
    fleet, browser = Fleet(program, place, "economy"), None
    try:
        urls = [fleet.serve("web-a", "jobs", "orders/eu"), fleet.serve("web-b", "jobs", "orders/eu")]
        fleet.start(HOSTILE, "run", "--name", "hostile", "--advertise", "javascript:alert(1)", "--", "sleep", "1000")
        wait_for("leaders", lambda: all(any(leads(url, name) for url in urls) for name in ("jobs", "orders/eu")))
        wait_for("the hostile one", lambda: b"<script>" in subprocess.run([*fleet.words, "list"], capture_output=True).stdout)
        fleet.member("web-c", "tenants", "--shard-names", "eu", "us", HOSTILE)
        cron = fleet.cron("cron-a", "nightly", CRONTAB)
        fleet.jobs("nightly", "backfill", "export", "2020-01-01T00:00:00Z", "2024-01-01T00:00:00Z")
        ui = fleet.ui()
        browser = Browser(place, logs_requests=True)
        pages = {
            "ui": browser.open(f"{ui}/ui/", "window"),
            "sidecar": browser.open(f"{urls[0]}/ui/", "window"),
            "election": browser.open(f"{urls[1]}/ui/election?name=jobs", "window"),
        }
        for tab in pages.values():
            wait_for("live", lambda: browser.run(tab, "return document.getElementById('live').textContent") == "Live")
        form = browser.open(ui, "window")
        check_handoff(browser, form, urls, ui, pages)
        check_bad_gateway(browser, pages["election"])
        check_refusal(browser, form, urls, ui)
        check_pause(browser, form, urls, ui, pages)
        pages["shards"] = check_shards(browser, fleet, ui)
        pages["shard"] = check_checkpoint(browser, fleet, ui)
        pages["form"] = form
        browser.go(form, f"{ui}/ui/operate?do=transfer&name=jobs")
        hosts = {urlsplit(url).netloc for url in (ui, *urls)}
        check_isolation(browser, pages["ui"], hosts)
        for title, tab in pages.items():
            print(f"{title}: {check_keyboard(browser, tab)} places reached by keyboard")
            check_looks(browser, tab)
            browser.close_tab(tab)  # Each open page costs processor time.
        # Last, because its crash changes the links of the other pages.
        for title, tab in check_jobs(browser, fleet, ui, cron).items():
            pages[title] = tab
            check_keyboard(browser, tab)
            check_looks(browser, tab)
            browser.close_tab(tab)
        check_proxy(browser, urls[0])
        check_long_token(browser, fleet)
        print(f"{len(pages)} pages in {time.monotonic() - start:.0f} s")
    finally:
        if browser:
            browser.close()
        fleet.close()


with cleanup(place):
    main()
