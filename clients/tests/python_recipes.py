"""The leaders and fenced writes of docs/python.md on two replicas, through kill -9 and a deploy.

usage: python_recipes.py [RECIPE…]    This Python must have the frameworks, and PATH must have redis-server.
PACKAGES is the folder that packaging/build has filled. recipes.py has the web servers.
"""

import contextlib
import itertools
import json
import os
import re
import signal
import sqlite3
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fleet import ROOT, Fleet, is_listening, wait_for
from manual import SOURCES, install_command, line_with, shell


@contextlib.contextmanager
def new_fleet(installed):
    """Its programs find the client and the binary only in the package."""
    with Fleet(copies_clients=False) as fleet:
        fleet.variables |= {
            "PATH": f"{Path(sys.executable).parent}:{installed}/bin:{os.environ['PATH']}",
            "PYTHONPATH": str(installed),
            "DYNAMO_ELECTOR_TIMING": "fast",
        }
        yield fleet


def write(fleet, path, source):
    """On both replicas, with quicker loops."""
    for replica in "ab":
        (file := fleet.replica(replica) / path).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(source.replace("sleep(1)", "sleep(0.1)").replace('"schedule": 60', '"schedule": 0.5'))


class Service:
    """Each step of its work prints "billing in process PID with token TOKEN"."""

    def __init__(self, fleet, line):
        self.fleet, self.line, self.replicas = fleet, line, {}
        for replica in "ab":
            self.start(replica)

    def start(self, replica):
        self.replicas[replica] = self.fleet.start(replica, "sh", "-c", f"exec {self.line}", output="../work")

    def steps(self):
        lines = [line.split() for line in (self.fleet.path / "work").read_text().split("\n")[:-1]]
        return [(int(words[3]), int(words[6])) for words in lines if words[:1] == ["billing"]]

    def leader(self, after=0):
        """The replica and the token of the next step whose token is larger than `after`."""
        seen = len(self.steps())
        pid, token = wait_for("a step", lambda: [it for it in self.steps()[seen:] if it[1] > after], 90)[-1]
        folder = Path(f"/proc/{pid}/cwd").resolve()
        return folder.name, token

    def survive_kill_and_deploy(self):
        killed, token = self.leader()
        self.fleet.kill(self.replicas[killed])
        survivor, token = self.leader(after=token)
        assert survivor != killed
        self.start(killed)
        for _ in self.replicas:
            replica, token = self.leader()
            self.replicas[replica].terminate()
            assert self.replicas[replica].wait(60) == 0
            assert self.leader(after=token)[0] != replica
            self.start(replica)
        steps = self.steps()
        tokens = [token for _, token in steps]
        assert tokens == sorted(tokens) and len(set(steps)) == len(set(tokens)), f"two leaders: {steps}"


def plain_leader(fleet):
    write(fleet, "leader.py", SOURCES["leader.py"])
    Service(fleet, "python leader.py").survive_kill_and_deploy()


def process_pools(fleet):
    """Under spawn and forkserver, each worker of a pool imports the program."""
    use_pool = """
    with __import__("multiprocessing").get_context(os.environ["START"]).Pool(1) as pool:
        print("pool", pool.apply(abs, [-7]), flush=True)
    os._exit(0)
"""
    for file, start in itertools.product(["leader.py", "scheduler.py"], ["spawn", "forkserver"]):
        head = "def bill(term: Lease) -> None:"
        (fleet.replica("a") / file).write_text(SOURCES[file].replace(head, head + use_pool))
        output = f"{file}.{start}"
        assert fleet.start("a", "env", f"START={start}", "python", file, output=output).wait(60) == 0
        assert (fleet.replica("a") / output).read_text() == "pool 7\n"


def django(fleet):
    for replica in "ab":
        folder = fleet.replica(replica)
        shell("django-admin startproject site_config .", folder, fleet.variables)
        with (folder / "site_config/settings.py").open("a") as settings:
            settings.write("INSTALLED_APPS += ['billing']\n")
    write(fleet, "billing/__init__.py", "")
    write(fleet, "billing/management/commands/bill.py", SOURCES["bill.py"])
    wrong = fleet.variables | {"DYNAMO_ELECTOR_EMBEDDED": "/no/such/folder/locks.db"}
    assert "can't open" in shell(f"! {line_with('python manage.py')} 2>&1", fleet.replica("a"), wrong)
    Service(fleet, line_with("python manage.py")).survive_kill_and_deploy()


CELERY_CONFIG = """
import os
from celery import signals
broker_url = result_backend = "redis+socket://{socket}"

@signals.before_task_publish.connect
def note(**_):
    if token := os.environ.get("ELECTION_FENCING_TOKEN"):
        os.write(1, f"billing in process {{os.getpid()}} with token {{token}}\\n".encode())
"""


def celery(fleet):
    broker = fleet.path / "redis.sock"
    fleet.start("redis", "redis-server", "--port", "0", "--unixsocket", broker)
    wait_for("Redis", lambda: is_listening(broker))
    fleet.variables["CELERY_CONFIG_MODULE"] = "celeryconfig"
    write(fleet, "celeryconfig.py", CELERY_CONFIG.format(socket=broker))
    write(fleet, "tasks.py", SOURCES["tasks.py"])
    for replica, pool in [("a", "--pool threads"), ("b", "--max-tasks-per-child 2")]:
        worker = f"{line_with('celery --app tasks worker')} --hostname {replica} --loglevel info {pool}"
        fleet.start(replica, "sh", "-c", f"exec {worker}")
    beat = Service(fleet, line_with("dynamo-elector run --name billing -- celery"))
    beat.survive_kill_and_deploy()

    def results(replica):
        lines = (fleet.replica(replica) / "log").read_text().split("\n")[:-1]
        return [int(line.split()[-1]) for line in lines if "succeeded in" in line]

    sent = len(beat.steps())
    wait_for("the tasks, in both pools", lambda: min(len(results("a")), len(results("b"))) > 4, 90)
    wait_for("all tasks", lambda: len(results("a") + results("b")) >= sent, 90)
    tokens = results("a") + results("b")
    assert len(set(tokens)) == len(tokens), tokens


#: It ignores `stopping` on purpose, so that only the fence stops it.
FENCED_WRITER = """
import os, signal, sqlite3, threading, time
from dynamo_elector import Elector, Lost
from {module} import save

def work(term):
    store = {store}
    while not is_deployed.wait(0.1):
        try:
            save(store, term, "job", f"written in term {{term.fencing_token}}")
        except Lost:
            print("refused", term.fencing_token, flush=True)
            raise
        print(f"billing in process {{os.getpid()}} with token {{term.fencing_token}}", flush=True)

is_deployed = threading.Event()
leader = Elector().lead("billing", work, ttl=3)
signal.signal(signal.SIGTERM, lambda *_: (is_deployed.set(), leader.stop()))
leader.wait()
""".lstrip()


def fenced(fleet, module, source, store, stored_state):
    write(fleet, f"{module}.py", source)
    write(fleet, "writer.py", FENCED_WRITER.format(module=module, store=store))
    service = Service(fleet, "python writer.py")
    service.survive_kill_and_deploy()

    replica, old = service.leader()
    with no_write_in_flight(fleet):
        service.replicas[replica].send_signal(signal.SIGSTOP)
    _, new = service.leader(after=old)
    fleet.kill(service.replicas["b" if replica == "a" else "a"])
    # An operator's pause keeps the old leader from winning a new term, in which it would be allowed to write.
    assert fleet.run("pause", "billing", "--yes").returncode == 0
    service.replicas[replica].send_signal(signal.SIGCONT)
    wait_for("the refusal", lambda: f"refused {old}\n" in (fleet.path / "work").read_text())
    assert stored_state() == f"written in term {new}"


@contextlib.contextmanager
def no_write_in_flight(fleet):
    """A process that is stopped inside a transaction of SQLite would block all other writers."""
    with contextlib.closing(sqlite3.connect(fleet.path / "jobs.db", timeout=30)) as database:
        database.execute("BEGIN EXCLUSIVE")
        yield


FENCED_ROW = """
from dynamo_elector import Lost

def save(database, lease, job, state):
    with database:
        cursor = database.execute({statement!r}, dict(id=job, state=state, number=lease.fencing_token))
        if cursor.rowcount != 1:
            raise Lost("refused")
"""


def sql(fleet):
    """The page on Python links to the statement in the Rust guide."""
    (statement,) = re.findall(r"UPDATE jobs SET state [^`]+", (ROOT / "docs/guide.md").read_text())
    with contextlib.closing(sqlite3.connect(fleet.path / "jobs.db")) as database:
        database.executescript("""
            CREATE TABLE jobs (id TEXT PRIMARY KEY, state TEXT);
            INSERT INTO jobs VALUES ('job', 'older than its fence');
            ALTER TABLE jobs ADD COLUMN fence BIGINT""")
        store = "sqlite3.connect('../jobs.db', timeout=60)"
        source = FENCED_ROW.format(statement=statement)
        fenced(fleet, "fenced_row", source, store, lambda: database.execute("SELECT state FROM jobs").fetchone()[0])


def boto3(fleet):
    with Fleet() as emulator:
        keys = "region_name='us-east-1', aws_access_key_id='test', aws_secret_access_key='test'"
        resource = f"__import__('boto3').resource('dynamodb', endpoint_url='{emulator.ministack()}', {keys})"

        def ask(call):
            script = f"import json; print(json.dumps({resource}.{call}, default=str))"
            return json.loads(subprocess.check_output([sys.executable, "-c", script], env=fleet.variables))

        ask(
            "create_table(TableName='jobs', BillingMode='PAY_PER_REQUEST',"
            " KeySchema=[dict(AttributeName='id', KeyType='HASH')],"
            " AttributeDefinitions=[dict(AttributeName='id', AttributeType='S')])"
        )
        read = "Table('jobs').get_item(Key=dict(id='job'), ConsistentRead=True)['Item']['state']"
        fenced(fleet, "fenced_item", SOURCES["fenced_item.py"], f"{resource}.Table('jobs')", lambda: ask(read))


def run(installed, recipe):
    with new_fleet(installed) as fleet:
        recipe(fleet)
    print(f"{recipe.__name__}: ok")


def main(names):
    recipes = [celery, boto3, django, sql, plain_leader, process_pools]
    recipes = [it for it in recipes if it.__name__ in (names or [it.__name__])]
    assert recipes, "there is no such recipe"
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(2) as threads:
        shell(f"{sys.executable} -m {install_command('pip')} --target .", folder)
        for done in [threads.submit(run, Path(folder), recipe) for recipe in recipes]:
            done.result()


if __name__ == "__main__":
    main(sys.argv[1:])
