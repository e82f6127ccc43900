"""The recipes of the manual as they are written, on two replicas each, through their second day: recipes.py [FILE…]

This Python must have the frameworks, and NODE_MODULES must have Express.
PACKAGES is the folder that packaging/build has filled.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fleet import Fleet, free_port, wait_for
from manual import SOURCES, install, line_with

#: The files of the recipes, and how their command begins.
SERVICES = {
    "api.py": "uvicorn",
    "app.py": "gunicorn",
    "server.mjs": "node server.mjs",
    "scheduler.py": "python scheduler.py",
}
IS_DEEP = os.environ.get("DEPTH") != "brief"
#: Up to three faults of a second day each last for a whole ttl.
SHORTER_TTL = {"ttl=30": "ttl=10", "ttlMs: 30_000": "ttlMs: 10_000"}


def new_fleet(installed):
    """Its programs find the client and the program only in the packages."""
    fleet = Fleet(copies_clients=False)
    (fleet.path / "node_modules").symlink_to(installed / "node_modules")
    fleet.variables |= {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(installed / "python"),
        "DYNAMO_ELECTOR_TIMING": "fast",
    }
    return fleet


class Application:
    def __init__(self, fleet, file, is_shared):
        self.fleet, self.file, self.is_shared = fleet, file, is_shared
        self.name = file + " with a shared sidecar" * is_shared
        self.sidecars, self.servers, self.ports = {}, {}, {}
        for replica in "ab":
            if is_shared:
                self.start_sidecar(replica)
            self.start_server(replica)

    def start_sidecar(self, replica):
        line = line_with("dynamo-elector serve").replace("dynamo-elector", '"$PYTHONPATH/bin/dynamo-elector"')
        self.sidecars[replica] = self.fleet.sidecar(replica, line)

    def start_server(self, replica):
        self.ports[replica] = port = str(free_port())
        # The loop is ten times as quick, so that the times below are those of the election.
        changes = {"8000": port, "sleep(1)": "sleep(0.1)", "sleep(1000)": "sleep(100)", "seconds=1": "seconds=0.1"}
        changes |= {} if IS_DEEP else SHORTER_TTL
        changes |= {"Elector()": 'Elector("unix:elector.sock")'} if self.is_shared else {}
        source, line = SOURCES[self.file], line_with(SERVICES[self.file]).replace("8000", port)
        hooks = SOURCES["hooks.py"]
        for old, new in changes.items():
            source, hooks = source.replace(old, new), hooks.replace(old, new)
        (self.fleet.replica(replica) / self.file).write_text(source)
        (self.fleet.replica(replica) / "hooks.py").write_text(hooks)
        self.servers[replica] = self.fleet.start(replica, "sh", "-c", f"exec {line}", output="../work")

    def bills(self):
        """Process and fencing token of each step of the loop, in their order."""
        lines = [line.split() for line in (self.fleet.path / "work").read_text().split("\n")[:-1]]
        return [(int(words[3]), int(words[6])) for words in lines if words[:1] == ["billing"] and len(words) == 7]

    def leader(self):
        """The process that runs the loop, and its replica."""
        steps = len(self.bills())
        pid, _ = wait_for("a step of the loop", lambda: self.bills()[steps:])[-1]
        return pid, next(replica for replica, server in self.servers.items() if os.getpgid(pid) == server.pid)

    def moves(self, what, fault):
        """Applies the fault to the leader, and returns that."""
        leader = self.leader()
        (_, token), start = self.bills()[-1], time.monotonic()
        fault(*leader)
        wait_for(f"{self.name}: the loop after {what}", lambda: self.bills()[-1][1] > token, 60)
        print(f"{self.name}: {what}: the loop runs again after {time.monotonic() - start:.1f} s")
        return leader

    def replace(self, what, fault):
        """The fault ends a whole replica."""
        _, replica = self.moves(what, fault)
        self.servers[replica].wait(60)
        self.start_server(replica)
        wait_for(f"{self.name}: the new server", lambda: self.is_serving(replica), 60)

    def hit_worker(self, what, number):
        if self.file in ("server.mjs", "scheduler.py"):  # They have no master that would start another one.
            self.replace(what, lambda pid, _: os.kill(pid, number))
        else:
            self.moves(what, lambda pid, _: os.kill(pid, number))

    def kill_sidecar(self, pid, replica):
        if self.is_shared:
            self.fleet.kill(self.sidecars[replica])
            self.start_sidecar(replica)
        else:
            os.kill(*self.fleet.own_sidecars(of=pid), signal.SIGKILL)

    def stop_service(self, pid, replica):
        """As systemd does."""
        for sidecar in self.fleet.own_sidecars(of=pid):
            os.kill(sidecar, signal.SIGTERM)
        os.killpg(self.servers[replica].pid, signal.SIGTERM)

    def charge(self, replica):
        request = urllib.request.Request(f"http://127.0.0.1:{self.ports[replica]}/customers/7/charge", method="POST")
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=20) as response:
            return json.load(response)["fencing_token"]

    def charge_often(self, replica):
        return list(ThreadPoolExecutor(3).map(self.charge, replica * 15))

    def is_serving(self, replica):
        if self.file == "scheduler.py":
            group = self.servers[replica].pid
            return any(self.fleet.own_sidecars(of=pid) for pid in self.fleet.living() if group_of(pid) == group)
        try:
            return self.charge(replica)
        except OSError:
            return False


def group_of(pid):
    try:
        return os.getpgid(pid)
    except ProcessLookupError:
        return None


def second_day(installed, file, is_shared=False):
    with new_fleet(installed) as fleet:
        app = Application(fleet, file, is_shared)
        wait_for(f"{file}: both replicas", lambda: app.is_serving("a") and app.is_serving("b"), 90)
        if file != "scheduler.py":
            tokens = sum(ThreadPoolExecutor().map(app.charge_often, "ab"), [])
            assert len(set(tokens)) == 30, tokens

        app.hit_worker("a recycled worker", signal.SIGTERM)
        app.replace("Ctrl-C", lambda _, replica: os.killpg(app.servers[replica].pid, signal.SIGINT))
        app.replace("SIGTERM for the whole service", app.stop_service)
        history = fleet.run("history", "billing", "--json").stdout
        assert is_shared or "work_failed" not in history, f"{file}: {history}"
        app.hit_worker("a killed worker", signal.SIGKILL)
        pid, _ = app.moves("a hung worker", lambda pid, _: os.kill(pid, signal.SIGSTOP))
        if group_of(pid):  # unless its master has killed it
            os.kill(pid, signal.SIGCONT)
        app.moves("a killed sidecar", app.kill_sidecar)
        app.moves("a handoff", lambda *_: fleet.run("hand-off", "billing"))
        _, killed = app.moves("kill -9 for a replica", lambda _, replica: fleet.kill(app.servers[replica]))

        del app.servers[killed]
        for processes in [app.servers.values(), app.sidecars.values()]:
            for process in processes:
                process.terminate()
            assert {process.wait(60) for process in processes} <= {0}
        fleet.assert_nothing_is_left()
        assert json.loads(fleet.run("status", "billing", "--json").stdout)["state"] == "released"
        # The hung worker may have been stopped between its check and its step.
        bills = app.bills()
        late = [bill for before, bill in zip(bills, bills[1:], strict=False) if bill[1] < before[1]]
        assert [process for process, _ in late] in ([], [pid]), f"two loops at a time: {late}"
        assert len(set(bills)) == len({token for _, token in bills}), f"two processes in one term: {set(bills)}"


def frozen_function(installed):
    """Lambda freezes all processes of a function between its invocations. Here it is for longer than a lease."""
    with new_fleet(installed) as fleet:
        (fleet.replica("a") / "handler.py").write_text(SOURCES["handler.py"])
        script = "import sys, handler\nfor _ in sys.stdin: print(handler.handler({'customer': 7}, None), flush=True)"
        options = {"cwd": fleet.replica("a"), "env": fleet.variables, "text": True}
        with subprocess.Popen([sys.executable, "-c", script], stdin=-1, stdout=-1, **options) as function:
            for token, seconds in [(1, 12), (3, 0)]:
                print(file=function.stdin, flush=True)
                assert function.stdout.readline() == f"{{'fencing_token': {token}}}\n"
                frozen = [function.pid, *fleet.own_sidecars()]
                try:
                    for pid in frozen:
                        os.kill(pid, signal.SIGSTOP)
                    assert fleet.run("lock", "customer/7", "--try", "--", "true").returncode == 0
                    time.sleep(seconds)
                finally:
                    for pid in frozen:
                        os.kill(pid, signal.SIGCONT)
        print("handler.py: it has its lock after a freeze")


def flask_import(installed):
    """The reloader's parent imports the application and never reloads it."""
    with new_fleet(installed) as fleet:
        (fleet.replica("a") / "app.py").write_text(SOURCES["app.py"])
        script = "import app, threading; assert threading.active_count() == 1, threading.enumerate()"
        assert fleet.start("a", sys.executable, "-c", script).wait(60) == 0
        print("app.py: its import starts no leader")


def unit_test(installed):
    with new_fleet(installed) as fleet:
        (fleet.replica("a") / "test_locks.py").write_text(SOURCES["test_locks.py"])
        assert fleet.start("a", "pytest", "-W", "error").wait(60) == 0
        fleet.assert_nothing_is_left()
        print("test_locks.py: it passes")


def main(files):
    # The longest run comes first.
    runs = [("app.py", second_day, ["app.py", True])] + [(file, second_day, [file]) for file in SERVICES]
    runs += [("handler.py", frozen_function, []), ("test_locks.py", unit_test, []), ("app.py", flask_import, [])]
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(3) as threads:
        installed = install(Path(folder))
        (installed / "node_modules/express").symlink_to(Path(os.environ["NODE_MODULES"]) / "express")
        for done in [threads.submit(run, installed, *rest) for file, run, rest in runs if file in (files or [file])]:
            done.result()


if __name__ == "__main__":
    main(sys.argv[1:])
