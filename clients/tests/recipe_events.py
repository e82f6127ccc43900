"""The recipes of the manual through a failure of the work, a deploy, Ctrl-C, an outage and a lost lease.

usage: recipe_events.py [TEXT…]    runs the cases whose names contain one of the texts
Each recipe gets a step as users write it, which waits for a child process and then sends its result to a mock of AWS.
This Python must have the frameworks. PACKAGES is the folder that packaging/build has filled.
"""

import contextlib
import functools
import http.server
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

from fleet import ROOT, free_port, post, wait_for
from manual import BLOCKS, PAGES, SOURCES, blocks_of, install, line_with, shell
from node_packages import tool
from python_scripts import report
from recipes import new_fleet

#: Longer than the 10 s for which `stop` waits by default, and than any promise of the default lease.
LONG_STEP = 13
#: Longer than the 25 s for which a handoff extends the promise, plus the default ttl.
STEP_BEYOND_HANDOFF = 39
#: What the manual adds to the longest step for a grace period, and the grace period that it names for the web recipes.
TIME_TO_EXIT = 5
WEB_GRACE_PERIOD = 30

#: The file `seconds` has the length of the next step, and the file `broken` makes a step fail. A step does not end
#: while the file `hold` exists. The file `draining` appears one second after such a step was told to stop.
PYTHON_STEP = """
import os, subprocess, time
from pathlib import Path
import boto3
from fenced_item import save

if os.environ["EFFECT"] == "upload":
    s3 = boto3.client("s3")
else:
    table = boto3.resource("dynamodb").Table("jobs")

def step(lease):
    seconds = Path("seconds").read_text()
    with open("steps", "a") as steps:
        steps.write(f"{lease.fencing_token} {seconds}\\n")
    while os.path.exists("hold"):
        is_stopping = lease.stopping.is_set()
        time.sleep(1)
        if is_stopping:
            Path("draining").touch()
    subprocess.run(["sleep", seconds], check=True)
    if os.path.exists("broken"):
        raise TypeError("the step is broken")
    if os.environ["EFFECT"] == "upload":
        s3.upload_file(__file__, "bills", "bill")  # uses a thread pool
    else:
        save(table, lease, "job", "done")
"""
NODE_STEP = """
import { execFile } from "node:child_process";
import { appendFileSync, existsSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

const fenced = process.env.EFFECT === "upload" ? null : await import("./fenced.mjs");

export async function step(lease) {
  const seconds = readFileSync("seconds", "utf8");
  appendFileSync("steps", `${lease.fencingToken} ${seconds}\\n`);
  while (existsSync("hold")) {
    const isStopping = lease.stopping.aborted;
    await sleep(1000);
    if (isStopping) appendFileSync("draining", "");
  }
  await promisify(execFile)("sleep", [seconds]);
  if (existsSync("broken")) throw new TypeError("the step is broken");
  if (fenced) await fenced.setBalance(lease, "7", 1);
  else await fetch(`${process.env.AWS_ENDPOINT_URL}/bills/bill`, { method: "PUT", body: "bill" });
}
"""


@dataclass(frozen=True)
class Recipe:
    name: str
    file: str
    source: str
    command: str
    #: The code in the source that stands for the work, as a regular expression, and the code that takes its place.
    work: str
    step: str
    effect: str = "upload"


def python_loop(file, command, step="step(term)"):
    return Recipe(file, file, SOURCES[file], command, r'print\(f"billing.*', step)


def node_loop(file):
    command = line_with(f"node {file}")
    return Recipe(file, file, SOURCES[file], command, r"console\.log\(`billing.*", "await step(term);")


def under_npm(recipe):
    """With `exec`, no shell stands between npm and Node, so Node gets Ctrl-C from both the terminal and npm."""
    return replace(recipe, name=f"{recipe.name} under npm", command=f"npm exec --offline -c 'exec {recipe.command}'")


def gunicorn(kind):
    command = line_with("gunicorn").replace("gevent", kind).replace("--workers 2", "--workers 1")
    return replace(python_loop("app.py", command), name=f"gunicorn {kind}")


def handler_of(recipe, step):
    """The step is in the web handler of the recipe, and not in its loop."""
    return replace(recipe, work=r"(?<=lock\.ensure\(1\.0\)).*|(?<=lock\.ensure\(1000\)).*", step=f"; {step}")


def blocking(recipe):
    """After each step, the loop blocks its interpreter or event loop for 20 s."""
    if recipe.file.endswith(".py"):
        return replace(recipe, step=f"{recipe.step}; import ctypes; ctypes.PyDLL(None).sleep(20)")
    block = "Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20_000);"
    return replace(recipe, step=f"{{ {recipe.step} {block} }}")


PLAIN = python_loop("leader.py", "python leader.py")
FASTAPI = python_loop(
    "api.py", line_with("uvicorn").replace("--workers 2", "--workers 1"), "await asyncio.to_thread(step, term)"
)
#: Python's exit would wait for a thread that hangs, so here the task hangs.
HUNG_FASTAPI = replace(FASTAPI, step="open('steps', 'a').write('1 0' + chr(10)); await asyncio.sleep(3600)")
GUNICORN = [gunicorn("sync"), gunicorn("gthread"), gunicorn("gevent")]
DJANGO = python_loop("bill.py", line_with("python manage.py"))
APSCHEDULER = python_loop("scheduler.py", line_with("python scheduler.py"))
EXPRESS_5 = node_loop("server.mjs")
EXPRESS_4 = replace(EXPRESS_5, name="Express 4", source=EXPRESS_5.source.replace('"express"', '"express4"'))
NODE_CRON = node_loop("jobs.mjs")
FENCED_PYTHON = replace(PLAIN, name="fenced_item.py", effect="fenced write")
FENCED_NODE = replace(NODE_CRON, name="fenced.mjs", effect="fenced write")
LOOPS = [PLAIN, FASTAPI, *GUNICORN, DJANGO, APSCHEDULER, EXPRESS_5, NODE_CRON, FENCED_PYTHON, FENCED_NODE]
BLOCKABLE_LOOPS = [PLAIN, FASTAPI, GUNICORN[2], DJANGO, APSCHEDULER, EXPRESS_5, NODE_CRON]
NODE_PROGRAMS = [EXPRESS_5, NODE_CRON, under_npm(EXPRESS_5), under_npm(NODE_CRON)]
#: The loops that handle signals themselves. In the others, uvicorn or gunicorn does.
PROGRAMS = [PLAIN, DJANGO, APSCHEDULER, *NODE_PROGRAMS]

WEB_HANDLERS = [
    handler_of(FASTAPI, "await asyncio.to_thread(step, lock)"),
    handler_of(gunicorn("gevent"), "step(lock)"),
    handler_of(EXPRESS_4, "await step(lock);"),
    handler_of(EXPRESS_5, "await step(lock);"),
]

_, README_PYTHON, README_NODE = blocks_of((ROOT / "clients/README.md").read_text())
INVOKED_HANDLER = SOURCES["handler.py"] + "handler({'customer': 7}, None)\n"
SCRIPTS = [
    Recipe("README in Python", "main.py", README_PYTHON, "python main.py", r"print\(.*", "step(lock)"),
    Recipe("README in Node", "main.mjs", README_NODE, "node main.mjs", r"console\.log\(.*?\)", "step(lock)"),
    Recipe("handler.py", "main.py", INVOKED_HANDLER, "python main.py", r"return \{.*", "step(lock)"),
]
#: The recipes whose id comes from a message. Each gets a function `call`, which takes an id.
MESSAGE_HANDLERS = [
    Recipe(file, "main.py", f"{SOURCES[file]}call = {call}\n", "python main.py", r"return .*", "step(lock)")
    for file, call in [("handler.py", "lambda id: handler({'customer': id}, None)"), ("tasks.py", "charge")]
]


class MockAws(http.server.ThreadingHTTPServer):
    """Counts uploads to S3 and writes to DynamoDB. A test can replace `answer`, which returns a status and a body."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), MockAwsHandler)
        self.effects = 0
        self.answer = self.accept

    def accept(self):
        self.effects += 1
        return 200, b""


class MockAwsHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        status, body = self.server.answer()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Connection", "close")
        with contextlib.suppress(ConnectionError):  # The client has given up.
            self.end_headers()
            self.wfile.write(body)

    do_POST = do_PUT

    def log_message(self, *_): ...


class Replica:
    """One replica of a recipe, on a table of its own."""

    def __init__(self, fleet, aws, recipe):
        self.fleet = fleet
        self.aws = aws
        self.recipe = recipe
        self.folder = fleet.replica("a")
        self.port = free_port()

        files = {name: SOURCES[name] for name in ["hooks.py", "fenced_item.py", "fenced.mjs"]}
        files |= {"step.py": PYTHON_STEP, "step.mjs": NODE_STEP, "steps": "", "log": ""}
        for name, text in files.items():
            (self.folder / name).write_text(text)
        self.write_recipe()

    def write_recipe(self):
        source, count = re.subn(self.recipe.work, self.recipe.step, self.recipe.source)
        assert count == 1, f"{self.recipe.name} has {count} places for the step"
        is_python = self.recipe.file.endswith(".py")
        imports = "import asyncio\nfrom step import step\n" if is_python else 'import { step } from "./step.mjs";\n'

        self.path = self.folder / self.recipe.file
        if self.recipe.file == DJANGO.file:
            shell("django-admin startproject site_config .", self.folder, self.fleet.variables)
            with (self.folder / "site_config/settings.py").open("a") as settings:
                settings.write("INSTALLED_APPS += ['billing']\n")
            self.path = self.folder / "billing/management/commands/bill.py"
            self.path.parent.mkdir(parents=True)
        self.path.write_text(imports + source.replace("8000", str(self.port)))

    def edit_recipe(self, pattern, replacement):
        source, count = re.subn(pattern, replacement, self.path.read_text())
        assert count == 1, f"{self.recipe.name} has {count} matches of `{pattern}`"
        self.path.write_text(source)

    def set_step(self, seconds):
        (self.folder / "seconds.new").write_text(str(seconds))
        (self.folder / "seconds.new").replace(self.folder / "seconds")

    def start(self, step_seconds):
        self.set_step(step_seconds)
        command = self.recipe.command.replace("8000", str(self.port))
        self.process = self.fleet.start("a", "sh", "-c", f"exec {command}")

    def steps(self):
        """The fencing token and the length of each step that has begun."""
        lines = (self.folder / "steps").read_text().split("\n")[:-1]
        return [tuple(map(int, line.split())) for line in lines]

    def wait_for_step(self, after_token=0):
        """Returns the fencing token of the first step in a later term."""
        tokens = wait_for("a step", lambda: [token for token, _ in self.steps() if token > after_token], 90)
        return tokens[0]

    def start_held_step(self):
        (self.folder / "hold").touch()
        self.start(0)
        self.wait_for_step()

    def finish_held_step(self):
        (self.folder / "hold").unlink()

    def press_ctrl_c(self):
        """A terminal signals the whole process group."""
        assert self.process.poll() is None, f"the process has exited with {self.process.returncode}"
        os.killpg(self.process.pid, signal.SIGINT)

    def wait_for_drain(self):
        """The step measures its second with the process's own timers, so any shorter delay of the recipe is over."""
        wait_for("the drain", lambda: (self.folder / "draining").exists() or self.process.poll() is not None)
        assert self.process.returncode is None, f"the process has exited with {self.process.returncode} in its step"

    def log(self):
        return (self.folder / "log").read_text()

    def wait_for_log(self, text, count=1):
        wait_for(f"`{text}` in the log", lambda: self.log().count(text) >= count, 60)

    def history(self):
        return self.fleet.run("history", "billing", "--json").stdout

    def state(self, name):
        return json.loads(self.fleet.run("status", name, "--json").stdout)["state"]

    def wait_for_release(self, name):
        wait_for("the release", lambda: self.state(name) == "released")

    def kill_sidecar(self):
        (sidecar,) = self.fleet.own_sidecars()
        os.kill(sidecar, signal.SIGKILL)

    def charge(self):
        """Returns the status of the response."""
        return post(self.port, "/customers/7/charge")


@contextlib.contextmanager
def new_replica(installed, recipe):
    with MockAws() as aws, new_fleet(installed) as fleet:
        threading.Thread(target=aws.serve_forever, daemon=True).start()
        fleet.variables |= {
            "DYNAMO_ELECTOR_TIMING": "default",
            "EFFECT": recipe.effect,
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{aws.server_port}",
            "AWS_REGION": "us-east-1",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
        }
        try:
            yield Replica(fleet, aws, recipe)
        finally:
            aws.shutdown()


# Loops


def step_finishes_after_signal(replica, number):
    states_at_effects = []
    times_of_effects = []

    def accept():
        states_at_effects.append(replica.state("billing"))
        times_of_effects.append(time.monotonic())
        return 200, b""

    replica.aws.answer = accept
    replica.start(LONG_STEP)
    replica.wait_for_step()

    replica.process.send_signal(number)
    time.sleep(1)
    if replica.recipe is not FASTAPI:  # uvicorn takes a second SIGINT for an order to quit immediately.
        replica.process.send_signal(signal.SIGTERM)  # A wrapper such as npm passes on what its group has got too.
    assert not states_at_effects, "the step has ended before the signal"
    status = replica.process.wait(60)

    assert states_at_effects == ["held"], states_at_effects
    delay = time.monotonic() - times_of_effects[0]
    print(f"{replica.recipe.name}: the process exits {delay:.1f} s after its step")
    assert delay < TIME_TO_EXIT, delay
    # After its shutdown, uvicorn raises the signal again.
    assert status in ([0, -number] if replica.recipe is FASTAPI else [0]), status
    replica.wait_for_release("billing")
    assert "work_failed" not in replica.history(), replica.history()


def step_finishes_after_sigterm(replica):
    step_finishes_after_signal(replica, signal.SIGTERM)


def step_finishes_after_sigint(replica):
    step_finishes_after_signal(replica, signal.SIGINT)


def deploy_gives_up_on_a_hung_step(replica):
    replica.start_held_step()

    replica.process.terminate()
    terminated_at = time.monotonic()
    replica.process.wait(90)

    duration = time.monotonic() - terminated_at
    print(f"{replica.recipe.name}: with a hung step, the deploy takes {duration:.1f} s")
    assert duration < WEB_GRACE_PERIOD, duration


def step_finishes_after_ctrl_c(replica):
    replica.start_held_step()

    replica.press_ctrl_c()
    replica.wait_for_drain()
    assert replica.state("billing") == "held"
    replica.finish_held_step()

    assert replica.process.wait(60) == 0, replica.process.returncode
    assert replica.aws.effects == 1, replica.aws.effects
    replica.wait_for_release("billing")


def second_ctrl_c_ends_a_long_step(replica):
    replica.start_held_step()
    replica.press_ctrl_c()
    replica.wait_for_drain()

    replica.press_ctrl_c()

    assert replica.process.wait(30) in [130, -signal.SIGINT], replica.process.returncode
    replica.wait_for_release("billing")


def second_ctrl_c_ends_a_process_with_an_idle_connection(replica):
    connect = f'(await import("node:net")).connect({replica.aws.server_port}, "127.0.0.1");'
    replica.edit_recipe("const leader", f"{connect}\nconst leader")
    replica.start_held_step()
    replica.press_ctrl_c()
    replica.wait_for_drain()
    replica.finish_held_step()
    replica.wait_for_release("billing")

    replica.press_ctrl_c()

    assert replica.process.wait(30) == 130, replica.process.returncode


def sigterm_ends_a_long_pause(replica):
    if replica.recipe is APSCHEDULER:
        replica.edit_recipe("seconds=1", "hours=1")
    else:
        replica.edit_recipe(r"term\.sleep\(", "term.sleep(3600 * ")
    replica.start(0)
    wait_for("the term", lambda: '"held"' in replica.fleet.run("status", "billing", "--json").stdout, 90)

    replica.process.terminate()

    assert replica.process.wait(60) == 0, replica.process.returncode
    replica.wait_for_release("billing")


def step_finishes_in_recycled_worker(replica):
    replica.fleet.variables["GUNICORN_CMD_ARGS"] = "--max-requests 1"
    replica.start(LONG_STEP)
    token = replica.wait_for_step()

    assert replica.charge() == 200
    assert replica.aws.effects == 0, "the step has ended before the request"
    replica.wait_for_step(after_token=token)

    assert replica.aws.effects == 1, f"the step has had {replica.aws.effects} effects"


def worker_with_a_hung_step_is_recycled(replica):
    replica.fleet.variables["GUNICORN_CMD_ARGS"] = "--max-requests 1"
    replica.start_held_step()

    assert replica.charge() == 200

    wait_for("the next worker", lambda: replica.log().count("Booting worker") == 2, WEB_GRACE_PERIOD)


def step_finishes_in_stopped_idle_worker(replica):
    """An idle sync worker reports to its master only once in half of gunicorn's `timeout`, and not as it exits."""
    replica.start(0)
    token = replica.wait_for_step()
    assert replica.charge() == 200  # The worker reports after each request.
    time.sleep(10)
    replica.set_step(23)
    wait_for("the long step", lambda: replica.steps()[-1] == (token, 23))
    effects = replica.aws.effects

    worker = re.search(r"Booting worker with pid: (\d+)", replica.log())[1]
    os.kill(int(worker), signal.SIGTERM)
    replica.wait_for_step(after_token=token)

    assert replica.aws.effects == effects + 1, "the long step has had no effect"


def worker_that_fails_to_start_shows_only_its_own_error(replica):
    (replica.folder / "app.py").write_text("raise TypeError('the import is broken')")

    replica.start(0)
    assert replica.process.wait(60) != 0

    assert "the import is broken" in replica.log(), replica.log()
    assert "during worker exit" not in replica.log(), replica.log()


def failed_step_ends_the_term(replica):
    (replica.folder / "broken").touch()

    replica.start(2)
    replica.wait_for_log("the step is broken")
    wait_for("the failed term", lambda: "work_failed" in replica.history())

    (replica.folder / "broken").unlink()
    wait_for("an effect", lambda: replica.aws.effects, 60)


def healthy_job_runs_beside_a_failing_one(replica):
    if replica.recipe is APSCHEDULER:
        healthy_job = 'scheduler.add_job(lambda: print("healthy job", flush=True), "interval", seconds=3)'
        replica.edit_recipe(r"scheduler\.start", f"{healthy_job}; scheduler.start")
    else:
        advice = re.search(r"With several jobs.*?`(.*?)`\s+with\s+`(.*?)`", PAGES, re.DOTALL)
        assert advice, "the page does not say how to run several jobs"
        replica.edit_recipe(re.escape(advice[1]), advice[2])
        healthy_job = 'const healthy = cron.schedule("*/3 * * * * *", () => console.log("healthy job"))'
        replica.edit_recipe("const task", f"{healthy_job}; const task")
        replica.edit_recipe("await task", "await healthy.destroy(); await task")
    (replica.folder / "broken").touch()

    replica.start(0)
    replica.wait_for_log("the step is broken")
    replica.wait_for_log("healthy job", replica.log().count("healthy job") + 2)

    assert "work_failed" not in replica.history(), replica.history()
    (replica.folder / "broken").unlink()
    wait_for("an effect", lambda: replica.aws.effects, 60)


def loop_resumes_after_outage_and_lost_lease(replica):
    replica.start(2)
    token = replica.wait_for_step()

    with replica.fleet.stalled_table():
        replica.wait_for_log("billing is about to be lost")
    token = replica.wait_for_step(after_token=token)

    losses = replica.log().count("billing is lost")
    replica.kill_sidecar()
    replica.wait_for_log("billing is lost", losses + 1)
    replica.wait_for_step(after_token=token)


def assert_handoff_waits_for_step(replica, seconds):
    states_at_effects = []

    def accept():
        states_at_effects.append(json.loads(replica.fleet.run("status", "billing", "--json").stdout))
        return 200, b""

    replica.aws.answer = accept
    replica.start(seconds)
    token = replica.wait_for_step()

    replica.fleet.run("hand-off", "billing", "--wait", "0")
    status = wait_for("the effect", lambda: states_at_effects, 90)[0]

    assert (status["state"], status["fencing_token"]) == ("held", token), status
    replica.wait_for_step(after_token=token)


def handoff_waits_for_a_long_step(replica):
    assert_handoff_waits_for_step(replica, STEP_BEYOND_HANDOFF)


def handoff_cancels_no_step_that_a_deploy_lets_finish(replica):
    assert_handoff_waits_for_step(replica, LONG_STEP)


def blocking_step_keeps_the_term(replica):
    replica.start(0)
    token = replica.wait_for_step()

    wait_for("the step after the blocking one", lambda: len(replica.steps()) > 1, 90)

    assert replica.steps()[1][0] == token, replica.steps()


# Fenced writes


def failed_write_ends_the_term(replica):
    error = {"__type": "com.amazonaws.dynamodb.v20120810#ResourceNotFoundException", "message": "no such table"}
    replica.aws.answer = lambda: (400, json.dumps(error).encode())

    replica.start(2)

    replica.wait_for_log("no such table")
    wait_for("the failed term", lambda: "work_failed" in replica.history())


def unanswered_write_ends_the_term(replica):
    def answer_too_late():
        time.sleep(600)
        return 500, b""

    replica.aws.answer = answer_too_late

    replica.start(2)
    replica.wait_for_step()

    wait_for("the failed term", lambda: "work_failed" in replica.history(), 90)
    assert re.search("TimeoutError|has shown no life", replica.log()), replica.log()


# Locks in web handlers


def error_of_the_work_is_logged_and_invites_no_retry(replica):
    (replica.folder / "broken").touch()
    replica.start(0)

    status = replica.charge()

    assert status == 500, status
    replica.wait_for_log("the step is broken")
    (replica.folder / "broken").unlink()
    assert replica.charge() == 200


def busy_lock_gives_409_and_lost_lock_a_logged_503(replica):
    replica.start(LONG_STEP * 2)
    with ThreadPoolExecutor() as threads:
        first = threads.submit(replica.charge)
        replica.wait_for_step()
        assert replica.charge() == 409

        replica.kill_sidecar()
        assert first.result() == 503, first.result()
    replica.wait_for_log("customer/7 was lost before the work under it had ended")


def request_finishes_after_sigterm(replica):
    replica.start(LONG_STEP)
    with ThreadPoolExecutor() as threads:
        request = threads.submit(replica.charge)
        replica.wait_for_step()

        replica.process.terminate()
        assert request.result() == 200, request.result()

    replica.process.wait(60)
    replica.wait_for_release("customer/7")


# Locks in scripts


def failed_block_fails_the_script(replica):
    (replica.folder / "broken").touch()

    replica.start(2)

    assert replica.process.wait(90) == 1
    assert "the step is broken" in replica.log(), replica.log()
    replica.wait_for_release("customer/7")


def block_finishes_if_sigterm_is_handled(replica):
    path = replica.path
    if path.suffix == ".py":
        handler = "import signal\n" + re.search(r"`(signal\.signal\(.*?)`", PAGES)[1]
    else:
        handler = re.search(r"`(process\.on\(.*?)`", PAGES)[1]
    path.write_text(f"{handler}\n{path.read_text()}")
    replica.start(5)
    replica.wait_for_step()

    replica.process.terminate()

    assert replica.process.wait(60) == 0
    assert replica.aws.effects == 1, replica.aws.effects
    replica.wait_for_release("customer/7")


def outage_fails_the_script(replica):
    replica.start(LONG_STEP)
    replica.wait_for_step()

    with replica.fleet.stalled_table():
        assert replica.process.wait(60) == 1

    assert "Lost: customer/7 was lost" in replica.log(), replica.log()


def lost_lock_fails_the_script(replica):
    replica.start(LONG_STEP)
    replica.wait_for_step()

    replica.kill_sidecar()

    assert replica.process.wait(60) == 1
    assert "Lost: customer/7 was lost" in replica.log(), replica.log()


def customer_id_is_converted_once(replica):
    """The work prints the lock's name and the id that it would store."""
    replica.edit_recipe(r"step\(lock\)", "print(lock.name, repr(customer))")
    with replica.path.open("a") as script:
        script.write("call('07'); call(7.9)")

    replica.start(0)

    assert replica.process.wait(60) == 1
    assert "customer/7 7\n" in replica.log(), replica.log()
    assert "ValueError" in replica.log(), replica.log()


# Shell commands


def build_stops_at_its_first_failure(program, text):
    """The results of an earlier build are still there, so the later commands would succeed."""
    (block,) = [block for block in BLOCKS if block.startswith(program) and text in block]
    with tempfile.TemporaryDirectory() as folder:
        shell("mkdir -p python/bin node_modules/dynamo-elector-linux-x64", folder)
        script = f"{program}() {{ return 7; }}\nzip() {{ true; }}\n{block}"

        status = subprocess.run(["sh", "-c", script], cwd=folder).returncode

    assert status == 7, status


#: Each case with its recipes. The slowest come first.
CASES = [
    (unanswered_write_ends_the_term, [replace(GUNICORN[0], name="fenced_item.py", effect="fenced write"), FENCED_NODE]),
    (step_finishes_in_stopped_idle_worker, [GUNICORN[0]]),
    (loop_resumes_after_outage_and_lost_lease, LOOPS),
    (busy_lock_gives_409_and_lost_lock_a_logged_503, WEB_HANDLERS),
    (handoff_waits_for_a_long_step, [PLAIN, GUNICORN[2], DJANGO, APSCHEDULER, EXPRESS_5, NODE_CRON]),
    (handoff_cancels_no_step_that_a_deploy_lets_finish, [FASTAPI]),
    (deploy_gives_up_on_a_hung_step, [HUNG_FASTAPI, *GUNICORN]),
    (worker_with_a_hung_step_is_recycled, [GUNICORN[0]]),
    (blocking_step_keeps_the_term, [blocking(loop) for loop in BLOCKABLE_LOOPS]),
    (step_finishes_after_sigterm, LOOPS),
    (step_finishes_after_sigint, [PLAIN, FASTAPI, DJANGO, APSCHEDULER, EXPRESS_5, NODE_CRON]),
    (step_finishes_in_recycled_worker, GUNICORN),
    (request_finishes_after_sigterm, WEB_HANDLERS),
    (outage_fails_the_script, SCRIPTS),
    (lost_lock_fails_the_script, SCRIPTS),
    (failed_step_ends_the_term, [loop for loop in LOOPS if loop is not APSCHEDULER]),
    (healthy_job_runs_beside_a_failing_one, [APSCHEDULER, NODE_CRON]),
    (step_finishes_after_ctrl_c, PROGRAMS),
    (second_ctrl_c_ends_a_long_step, PROGRAMS),
    (second_ctrl_c_ends_a_process_with_an_idle_connection, NODE_PROGRAMS),
    (sigterm_ends_a_long_pause, [PLAIN, DJANGO, APSCHEDULER, EXPRESS_5, NODE_CRON]),
    (failed_write_ends_the_term, [FENCED_PYTHON, FENCED_NODE]),
    (block_finishes_if_sigterm_is_handled, SCRIPTS),
    (failed_block_fails_the_script, SCRIPTS),
    (customer_id_is_converted_once, MESSAGE_HANDLERS),
    (error_of_the_work_is_logged_and_invites_no_retry, WEB_HANDLERS),
    (worker_that_fails_to_start_shows_only_its_own_error, [GUNICORN[0]]),
]


def run(installed, case, recipe):
    with new_replica(installed, recipe) as replica:
        case(replica)


def main(texts):
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(10) as threads:
        installed = install(Path(folder))
        for owner, packages in [("publint", ["express"]), ("nft", ["express4", "node-cron", "@aws-sdk"])]:
            for package in packages:
                (installed / "node_modules" / package).symlink_to(tool(owner).parents[1] / "node_modules" / package)

        calls = {}
        for case, recipes in CASES:
            for recipe in recipes:
                calls[f"{case.__name__}, {recipe.name}"] = functools.partial(run, installed, case, recipe)
        for program, text in [("pip", "layer.zip"), ("esbuild", "dist")]:
            name = f"build_stops_at_its_first_failure, {program}"
            calls[name] = functools.partial(build_stops_at_its_first_failure, program, text)

        runs = {}
        for name, call in calls.items():
            if not texts or any(text in name for text in texts):
                runs[name] = threads.submit(call)
                time.sleep(0.5)  # so that not all processes start together
        assert runs, "there is no such case"
    report(runs)


if __name__ == "__main__":
    main(sys.argv[1:])
