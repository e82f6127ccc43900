"""Processes of `dynamo-elector` on one table in a file, for pages and pictures."""
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import urlencode

from browser import free_port, request, wait_for

TOKEN = "correct-horse"


class Fleet:
    def __init__(self, program: Path, place: Path, timing: str) -> None:
        self.place = place
        self.words = [program, "--embedded", place / "locks.db", "--timing", timing]
        self.processes: dict[str, subprocess.Popen] = {}
        (place / "token").write_text(TOKEN)
        subprocess.run([*self.words, "table", "create"], check=True, stdout=subprocess.DEVNULL)

    def start(self, owner: str, *words: object) -> None:
        assert owner not in self.processes, f"{owner} has been started already, and `close` would miss that process"
        log = (self.place / "log").open("a")
        self.processes[owner] = subprocess.Popen([*self.words, "--owner", owner, *words], stderr=log, stdout=log)

    def serve(self, owner: str, *names: str, extra_options: Sequence[str] = ()) -> str:
        """A sidecar. Returns its URL, as soon as it responds."""
        address = f"127.0.0.1:{free_port()}"
        names = [word for name in names for word in ("--name", name)]
        options = ["--drain", "50ms", "--api-token-file", self.place / "token"]
        options += ["--advertise", f"http://{owner}.example:8080", *extra_options]
        self.start(owner, "serve", "--listen", address, *options, *names)
        wait_for(owner, lambda: ask(f"http://{address}/v1/elections"))
        return f"http://{address}"

    def member(self, owner: str, group: str, *words: str, command: Sequence[str] = ("sleep", "1000")) -> str:
        """Returns its URL when it has joined the group."""
        address = f"127.0.0.1:{free_port()}"
        options = ["--id", owner, "--http", address, "--rebalance-delay", "0", "--timing", "default", *words]
        self.start(owner, "run", "--name", group, *options, "--", *command)
        wait_for(owner, lambda: ask(f"http://{address}/v1/shards").get("state"))
        return f"http://{address}"

    def cron(self, owner: str, name: str, crontab: str) -> str:
        """Runs a crontab. Returns the URL of its server, as soon as it leads and has stored its jobs."""
        address, file = f"127.0.0.1:{free_port()}", self.place / "crontab"
        file.write_text(crontab)
        self.start(owner, "cron", "--name", name, "--http", address, file)
        wait_for("the jobs", lambda: len(self.jobs(name, "list").splitlines()) > crontab.count("#: name="))
        return f"http://{address}"

    def jobs(self, name: str, *words: str) -> str:
        done = subprocess.run([*self.words, "jobs", name, *words], check=False, capture_output=True, text=True)
        assert done.returncode == 0 or (words[0], done.returncode) == ("list", 1), done  # 1: trouble, or no job yet
        return done.stdout

    def run(self, *words: str, statuses: Sequence[int] = (0,)) -> str:
        """Runs a command of another operator. Returns its output."""
        done = subprocess.run([*self.words, *words], check=False, capture_output=True, text=True)
        assert done.returncode in statuses, done
        return done.stdout

    def ui(self, owner: str = "ui", table: Sequence[str] = (), environment: dict[str, str] | None = None) -> str:
        """`table` has the options of another way to the table. Returns the URL, as soon as the server responds."""
        address, log = f"127.0.0.1:{free_port()}", self.place / "log"
        words = [self.words[0], *table] if table else self.words
        words = [*words, "ui", "--listen", address, "--api-token-file", self.place / "token"]
        process = self.processes[owner] = subprocess.Popen(words, stderr=log.open("a"), env=environment)
        wait_for("the pages", lambda: f"{address}/ui/" in log.read_text() or process.poll() is not None)
        assert process.poll() is None, f"`ui` has exited with {process.returncode}"
        return f"http://{address}"

    def kill(self, owner: str) -> None:
        self.processes[owner].kill()
        self.processes.pop(owner).wait()

    def close(self) -> None:
        for process in self.processes.values():
            process.send_signal(signal.SIGKILL)


def ask(url: str) -> dict:
    try:
        return request(url)
    except OSError:
        return {}


def leads(url: str, name: str) -> bool:
    return ask(f"{url}/leader?name={name}").get("is_leader", False)


def instruct(url: str, action: str, name: str, **words: str) -> None:
    """Asks for a change of a whole election, whoever leads it."""
    query = urlencode({"name": name, **words})
    request(f"{url}/v1/operator/{action}?{query}", method="POST", Authorization=f"Bearer {TOKEN}")
