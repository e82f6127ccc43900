"""Takes the pictures of the documents: pictures.py PROGRAM DIRECTORY"""
import html
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from browser import Browser, wait_for
from cleanup import cleanup
from fleet import Fleet, instruct, leads

program, folder = Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()
place = Path(tempfile.mkdtemp())
JOBS = ["nightly-billing", "orders/eu-central-1", "orders/us-east-1", "search-index"]
CRONTAB = """
CRON_TZ=UTC
#: name=export-orders
0 2 * * * case $JOB_SCHEDULED_AT in *-04T*) sleep 1000; esac
#: name=refresh-cache
@every 5s true
#: name=send-invoices
0 6 1 * * exit 3
"""
# The fonts of today's systems are not free, and this one is close to them.
FONTS = """<?xml version="1.0"?><!DOCTYPE fontconfig SYSTEM "fonts.dtd"><fontconfig>
<include>/etc/fonts/fonts.conf</include>
<match><test name="family" compare="not_eq"><string>DejaVu Sans Mono</string></test>
<edit name="family" mode="prepend" binding="strong"><string>Inter</string></edit></match>
</fontconfig>"""
COLOURS = {"31": "#ff8078", "32": "#4fbf8b", "33": "#e3a13c"}
TERMINAL = """<!DOCTYPE html><meta charset="utf-8"><style>
body { margin: 0; padding: 16px 20px; background: #14161a; color: #d8dbe0; overflow: hidden }
body { font: 15px/19px "DejaVu Sans Mono"; white-space: pre }
span { display: inline-block; height: 19px; vertical-align: top }</style>"""


def terminal_page(screen: str) -> str:
    """What tmux has captured, as HTML. It has the few styles that `top` uses."""
    parts, colour, on = [], None, set()
    for codes, text in re.findall(r"\x1b\[([\d;]*)m([^\x1b]*)", "\x1b[m" + screen):
        # `38;5;2` is the same green as `32`.
        for code in re.sub(r"38;5;(\d)\b", r"3\1", codes).split(";"):
            if code in ("", "0"):
                colour, on = None, set()
            elif code in ("39", *COLOURS):
                colour = COLOURS.get(code)
            elif code in ("1", "2", "7"):
                on.add(code)
            elif code in ("22", "27"):
                on -= {"1", "2"} if code == "22" else {"7"}
        style = f"color: {colour or '#d8dbe0'}"
        if "7" in on:
            style = f"background: {colour or '#d8dbe0'}; color: #14161a"
        style += "; font-weight: bold" * ("1" in on) + "; opacity: 0.6" * ("2" in on)
        parts += [f'<span style="{style}">{html.escape(line)}</span>' for line in re.split(r"(?<=\n)", text) if line]
    return TERMINAL + "".join(parts).replace("\n</span>", "</span>\n")


def take_page(browser: Browser, url: str, name: str, width: int, scheme: str = "light") -> None:
    """The whole page."""
    tab = browser.open(url)
    browser.look(width, 200, scheme)
    time.sleep(1.5)
    browser.look(width, browser.run(tab, "return document.documentElement.scrollHeight"), scheme)
    browser.picture(folder / f"{name}.png")


def take_terminal(browser: Browser, fleet: Fleet) -> None:
    tmux = ["tmux", "-S", str(place / "tmux")]
    words = " ".join(str(word) for word in [*fleet.words, "top"])
    subprocess.run([*tmux, "new-session", "-d", "-x", "80", "-y", "24", words], check=True)
    try:
        time.sleep(25)  # some heartbeats for the chart
        subprocess.run([*tmux, "send-keys", "Down", "Down"], check=True)
        time.sleep(1)
        screen = subprocess.run([*tmux, "capture-pane", "-e", "-p"], check=True, capture_output=True, text=True).stdout
    finally:
        subprocess.run([*tmux, "kill-server"], check=True)
    (place / "top.html").write_text(terminal_page(screen))
    browser.open(f"file://{place / 'top.html'}")
    browser.look(764, 488, "dark")
    browser.picture(folder / "top.png")


def take_shards(browser: Browser, fleet: Fleet) -> None:
    for owner in ("worker-1", "worker-2", "worker-3"):
        url = fleet.member(owner, "orders", "--shards", "32")
    subprocess.run([*fleet.words, "shards", "orders", "pause", "7"], check=True)
    time.sleep(8)
    take_page(browser, f"{url}/ui/shards?name=orders", "shards", 960)


def take_jobs(browser: Browser, fleet: Fleet) -> None:
    url = fleet.cron("batch-1", "reports", CRONTAB)
    fleet.jobs("reports", "trigger", "send-invoices")
    fleet.jobs("reports", "backfill", "export-orders", "2026-12-01T00:00:00Z", "2026-12-10T00:00:00Z")
    wait_for("the runs", lambda: all(text in fleet.jobs("reports", "list") for text in ("exit code 3", "5 left")))
    take_page(browser, f"{url}/ui/jobs?name=reports", "jobs", 1100)


def main() -> None:
    (place / "fonts.conf").write_text(FONTS)
    os.environ["FONTCONFIG_FILE"] = str(place / "fonts.conf")
    folder.mkdir(exist_ok=True)
    os.chdir(place)  # the pages name the table's file
    fleet, browser = Fleet(program, Path(), "default"), None
    try:
        urls = {owner: fleet.serve(owner, *JOBS) for owner in ("web-1", "web-2", "web-3")}
        fleet.start("batch-7", "run", "--name", "report-export", "--", "sleep", "1000")
        fleet.start("ci-runner-4", "lock", "deploy", "--", "sleep", "1000")

        def find() -> str | None:
            return next((owner for owner, url in urls.items() if leads(url, JOBS[0])), None)

        def leader() -> str:
            return wait_for("a leader", find)

        # Handoffs, a crash, and an election that nobody takes over.
        for _ in range(3):
            old = leader()
            time.sleep(9)
            # A request through a sidecar would leave its notice on the page.
            fleet.run("hand-off", JOBS[0], "--by", "alice")
            wait_for("a handoff", lambda: leader() != old)
        time.sleep(6)
        crashed = leader()
        fleet.kill(crashed)
        urls.pop(crashed)
        urls[crashed] = fleet.serve(crashed, *JOBS)
        leader()
        time.sleep(12)
        ui = fleet.ui()
        browser = Browser(place)
        wait_for("all leaders", lambda: all(any(leads(url, name) for url in urls.values()) for name in JOBS))
        time.sleep(8)
        fleet.kill("batch-7")
        instruct(next(iter(urls.values())), "pause", JOBS[3], by="alice", reason="rebuilding the index")
        time.sleep(14)
        watcher = next(url for url in urls.values() if leads(url, JOBS[0]))
        for name, url in ("overview", f"{ui}/ui/"), ("election", f"{watcher}/ui/election?name={JOBS[0]}"):
            for scheme in "light", "dark":
                take_page(browser, url, f"{name}-{scheme}", 1200, scheme)
        take_terminal(browser, fleet)
        take_shards(browser, fleet)
        take_jobs(browser, fleet)
    finally:
        if browser:
            browser.close()
        fleet.close()
    pictures = sorted(folder.glob("*.png"))
    subprocess.run(["pngquant", "--force", "--ext", ".png", "--strip", *pictures], check=True)
    for picture in pictures:
        print(f"{picture.name}: {picture.stat().st_size / 1024:.0f} KB")


with cleanup(place):
    main()
