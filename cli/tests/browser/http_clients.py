"""Kills, stops and hands off two sidecars while clients ask them who leads: http_clients.py PROGRAM [SECONDS]"""
import json
import os
import secrets
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from browser import Browser, free_port, request, wait_for
from cleanup import cleanup

program = Path(sys.argv[1]).resolve()
duration = float(sys.argv[2]) if len(sys.argv) > 2 else 0
place = Path(tempfile.mkdtemp())
TOKEN = secrets.token_hex(16)
# One line for each response: when curl was started, status and body, when it had ended.
CURL = 'while true; do a=$(date +%s%N); b=$(curl -sm 20 -w " %{http_code}" "$0/leader"); echo "$a $(date +%s%N) $b"; sleep 0.01; done'
LISTEN = """
window.seen = [];
const source = new EventSource('/v1/events');
for (const kind of ['snapshot', 'elected', 'demoted', 'released', 'leader_changed', 'stopped', 'missed'])
  source.addEventListener(kind, event => window.seen.push([kind, event.lastEventId, JSON.parse(event.data)]));
"""


class Replica:
    """A sidecar, and those who ask it."""

    def __init__(self) -> None:
        self.url = f"http://127.0.0.1:{free_port()}"
        self.start()
        self.promises: list[tuple[int, float, float]] = []  # fencing token, received, valid until
        self.curl_log = place / f"curl-{self.url[-5:]}"
        self.curl = subprocess.Popen(["sh", "-c", CURL, self.url], stdout=self.curl_log.open("w"), start_new_session=True)
        threading.Thread(target=self.ask, daemon=True).start()

    def start(self) -> None:
        words = ["--embedded", place / "locks.db", "--timing", "aggressive", "serve", "--name", "jobs", "--drain", "300ms"]
        words += ["--listen", self.url.removeprefix("http://"), "--api-token-file", place / "token"]
        self.process = subprocess.Popen([program, *words], stderr=subprocess.DEVNULL)

    def ask(self) -> None:
        """Follows the rules for clients: the clock first, and only for as long as the response allows."""
        while True:
            sent = time.monotonic()
            try:
                status = request(f"{self.url}/leader")
            except OSError:
                status = {}
            if status.get("is_leader"):
                self.promises.append((status["fencing_token"], time.monotonic(), sent + status["valid_for_ms"] / 1000))
            time.sleep(0.01)

    def leads(self) -> bool:
        try:
            return request(f"{self.url}/leader").get("is_leader", False)
        except OSError:
            return False


def check_python(replicas: list[Replica]) -> str:
    """No client may rely on a term after another client has heard of the next one."""
    terms: dict[int, tuple[float, float]] = {}
    for token, received, until in (promise for replica in replicas for promise in replica.promises):
        first, last = terms.get(token, (received, until))
        terms[token] = (min(first, received), max(last, until))
    ordered = [terms[token] for token in sorted(terms)]
    for earlier, later in zip(ordered, ordered[1:]):
        assert earlier[1] <= later[0], f"two terms overlap by {earlier[1] - later[0]} s"
    assert len(terms) > 3, f"only {len(terms)} terms"
    return f"Python: {sum(len(replica.promises) for replica in replicas)} responses of a leader in {len(terms)} terms"


def check_curl(replicas: list[Replica]) -> str:
    """A request that begins after the response of a newer leader never has the status 200 of an older one."""
    responses = []
    for replica in replicas:
        for line in replica.curl_log.read_text().splitlines():
            sent, received, *body, status = line.split(" ")
            if status == "200":
                responses.append((int(sent), int(received), json.loads(" ".join(body))["fencing_token"]))
    for sent, _, token in responses:
        newest = max((other for _, received, other in responses if received < sent), default=0)
        assert token >= newest, f"token {token} after {newest}"
    assert len({token for _, _, token in responses}) > 3, "too few terms"
    return f"curl: {len(responses)} responses with status 200"


def check_browser(seen: list, leads: bool) -> str:
    """Each process numbers its changes without a gap, and the last ones say what is true now."""
    numbers: dict[str, list[int]] = {}
    for kind, position, _ in seen:
        number, process = position.split("-")
        assert kind != "missed" or process not in numbers, "only a new process may not know what happened before"
        if kind != "missed":  # a snapshot with the same position follows
            numbers.setdefault(process, []).append(int(number))
    for process, all_numbers in numbers.items():
        assert all_numbers == list(range(all_numbers[0], all_numbers[0] + len(all_numbers))), f"{process}: {all_numbers}"
    latest = seen[-1][2]
    status = latest["elections"][0] if "elections" in latest else latest["status"]
    assert status["is_leader"] == leads, f"the last event is {seen[-1]}"
    return f"EventSource: {len(seen)} events from {len(numbers)} processes"


def latest_term(replicas: list[Replica]) -> int:
    return max((token for replica in replicas for token, _, _ in replica.promises[-1:]), default=0)


def disturb(replicas: list[Replica], number: int) -> None:
    wait_for("a leader", lambda: any(replica.leads() for replica in replicas))
    leader = next((replica for replica in replicas if replica.leads()), replicas[0])
    term = latest_term(replicas)
    if number % 3 == 0:
        leader.process.kill()
        leader.process.wait()
        leader.start()
    elif number % 3 == 1:
        leader.process.send_signal(signal.SIGSTOP)
        time.sleep(4)  # longer than the lease; it may hold the file's lock, so no takeover is awaited
        leader.process.send_signal(signal.SIGCONT)
    else:
        request(f"{leader.url}/v1/hand-off", method="POST", Authorization=f"Bearer {TOKEN}")
    wait_for("the next term", lambda: latest_term(replicas) > term)
    seen = f'"fencing_token":{latest_term(replicas)},"valid_for_ms"'
    wait_for("curl", lambda: any(seen in replica.curl_log.read_text() for replica in replicas))


def main() -> None:
    (place / "token").write_text(TOKEN)
    (place / "token").chmod(0o600)
    replicas = [Replica(), Replica()]
    browser = None
    try:
        wait_for("a leader", lambda: any(replica.leads() for replica in replicas))
        browser = Browser(place)
        tabs = [browser.open(replica.url) for replica in replicas]
        for tab in tabs:
            browser.run(tab, LISTEN)
        start, number = time.monotonic(), 0
        while number < 6 or time.monotonic() - start < duration:
            disturb(replicas, number)
            number += 1
        wait_for("a leader", lambda: any(replica.leads() for replica in replicas))
        print(f"{number} faults", check_python(replicas), check_curl(replicas), sep="\n")
        for replica, tab in zip(replicas, tabs):
            last = "return window.seen.at(-1)?.[1]"
            wait_for("the last event", lambda: browser.run(tab, last) == request(f"{replica.url}/v1/changes")["next"])
            print(check_browser(browser.run(tab, "return window.seen"), replica.leads()))
    finally:
        for replica in replicas:
            os.killpg(replica.curl.pid, signal.SIGKILL)
            replica.process.kill()
        if browser:
            browser.close()


with cleanup(place):
    main()
