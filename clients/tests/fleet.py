"""Sidecars and their clients as real processes, on one file of the embedded engine."""

import contextlib
import fcntl
import os
import shutil
import signal
import socket
import socketserver
import sqlite3
import subprocess
import tempfile
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = Path(os.environ["PROGRAM"]).resolve()
SERVE = "dynamo-elector serve --for-clients '*' --listen unix:elector.sock"
# A shell lets its background jobs ignore Ctrl-C, and their children would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


def wait_for(what, ask, seconds=30):
    end = time.monotonic() + seconds
    while not (answer := ask()):
        assert time.monotonic() < end, f"{what}: not in time"
        time.sleep(0.02)
    return answer


def is_stopped(pid):
    states = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(OSError):  # It has ended.
            states.append((thread / "stat").read_text().rpartition(")")[2].split()[0])
    return set(states) == {"T"}


def is_listening(address, family=socket.AF_UNIX):
    with socket.socket(family) as connection:
        return connection.connect_ex(str(address) if family == socket.AF_UNIX else address) == 0


def free_port():
    """A closed connection keeps the port for a minute, so that no other test gets it. A server can still bind it."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        server.accept()[0].close()
        return server.getsockname()[1]


def post(port, path, headers=None):
    """Returns the status of the response. It waits until the server listens."""
    wait_for("the server", lambda: is_listening(("127.0.0.1", port), socket.AF_INET), 90)
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", method="POST", headers=headers or {})
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=90)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status


def metric(path, name):
    """Of the sidecar with this socket."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(path))
        connection.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
        lines = b"".join(iter(lambda: connection.recv(65536), b"")).decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))


class Fleet:
    """A folder for the table. Each replica has a folder below it, with the clients' files and its socket."""

    def __init__(self, copies_clients=True):
        self.path, self.processes, self.copies_clients = Path(tempfile.mkdtemp()), [], copies_clients
        (self.path / "tmp").mkdir()
        self.variables = os.environ | {
            "AWS_EC2_METADATA_DISABLED": "true",
            "TMPDIR": str(self.path / "tmp"),
            "DYNAMO_ELECTOR_EMBEDDED": str(self.path / "locks.db"),
            "DYNAMO_ELECTOR_TIMING": "aggressive",
            "PATH": f"{PROGRAM.parent}:{os.environ['PATH']}",
        }

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        for process in self.processes:
            self.kill(process)
        for log in sorted(self.path.glob("*/log")) if kind else []:
            print(f"--- {log}", *log.read_text().splitlines()[-30:], sep="\n")
        # Without the table they would try to release for a whole lease.
        wait_for("the end of the own sidecars", lambda: not self.own_sidecars())
        # The guard of a killed `run` may still open and close the table, which creates and deletes files.
        wait_for("the removal", lambda: shutil.rmtree(self.path, ignore_errors=True) or not self.path.exists())

    def replica(self, name):
        folder = self.path / name
        if not folder.exists():
            folder.mkdir()
            for client in ["python/dynamo_elector.py", "node/dynamo-elector.mjs"] * self.copies_clients:
                shutil.copy(ROOT / "clients" / client, folder)
        return folder

    def start(self, replica, *words, output="log"):
        """The process leads a group of its own. `output` is a file of the replica."""
        folder = self.replica(replica)
        with (folder / output).open("a") as out, (folder / "log").open("a") as log:
            options = {"cwd": folder, "env": self.variables, "start_new_session": True}
            self.processes.append(subprocess.Popen(words, stdout=out, stderr=log, **options))
        return self.processes[-1]

    def sidecar(self, replica, line=SERVE):
        process = self.start(replica, "sh", "-c", f"exec {line}")
        wait_for("the sidecar", lambda: is_listening(self.replica(replica) / "elector.sock"))
        return process

    def run(self, *words):
        return subprocess.run([PROGRAM, *words], env=self.variables, capture_output=True, text=True)

    def use_endpoint(self, url):
        """Instead of the embedded engine."""
        del self.variables["DYNAMO_ELECTOR_EMBEDDED"]
        self.variables |= {"DYNAMO_ELECTOR_ENDPOINT_URL": url, "AWS_REGION": "us-east-1"}
        self.variables |= {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}

    def ministack(self):
        """Starts the emulator of AWS, and returns its URL."""
        with socket.create_server(("127.0.0.1", 0)) as free:
            address = free.getsockname()
        self.variables |= {"BIND_HOST": address[0], "GATEWAY_PORT": str(address[1]), "SERVICES": "dynamodb"}
        self.start("store", subprocess.check_output([ROOT / ".ci/tool", "ministack", "1.6.4"], text=True).strip())
        wait_for("MiniStack", lambda: is_listening(address, socket.AF_INET), 90)
        return f"http://{address[0]}:{address[1]}"

    def living(self):
        """The words of each process that this fleet has started, or that descends from one, by its id."""
        found, mark = {}, f"TMPDIR={self.path}/tmp\0".encode()
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):  # It has ended, or belongs to another user.
                if mark in (process / "environ").read_bytes():
                    found[int(process.name)] = (process / "cmdline").read_text().split("\0")
        return found

    def own_sidecars(self, of=None):
        tied = {pid: words for pid, words in self.living().items() if "--for-process" in words}
        return [pid for pid, words in tied.items() if of in (None, int(words[words.index("--for-process") + 1]))]

    def assert_nothing_is_left(self):
        wait_for("the end of all processes", lambda: not self.living())
        assert not (files := list((self.path / "tmp").glob("dynamo*"))), files

    @staticmethod
    def kill(process):
        """Kills its whole group. The id of one that was waited for may belong to a stranger by now."""
        if process.returncode is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    @contextlib.contextmanager
    def stalled_table(self):
        with contextlib.closing(sqlite3.connect(self.path / "locks.db", timeout=30)) as table:
            table.execute("BEGIN EXCLUSIVE")
            yield

    def freeze_between_writes(self, pid):
        """A sidecar that is frozen during a write would keep all other processes out of the table."""
        with open(self.path / "locks.db-wal") as log:
            fcntl.flock(log, fcntl.LOCK_EX)  # Each engine holds this lock while it writes.
            os.kill(pid, signal.SIGSTOP)
            wait_for("the stop of all threads", lambda: is_stopped(pid))


@contextlib.contextmanager
def relay(listen, target, before_answer):
    """Passes requests on to a sidecar. `before_answer` gets each request when its answer is known, and may wait."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.socket(socket.AF_UNIX) as sidecar, contextlib.suppress(OSError):
                sidecar.connect(str(target))
                sidecar.sendall(request := self.request.recv(4096))
                answer = b"".join(iter(lambda: sidecar.recv(4096), b""))
                before_answer(request.decode())
                self.request.sendall(answer)

    with socketserver.ThreadingUnixStreamServer(str(listen), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        try:
            yield f"unix:{listen}"
        finally:
            server.shutdown()
            os.unlink(listen)
