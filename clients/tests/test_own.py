"""The sidecar that a client starts for itself, in both languages, and the release at the end of a process."""

import contextlib
import http.server
import json
import os
import resource
import signal
import subprocess
import sys
import threading
import time
import unittest

from fleet import ROOT, Fleet, wait_for

PRELUDES = {
    "python": "import os, signal, sys, time\nfrom dynamo_elector import *\n",
    "node": 'import { Elector, ElectorError } from "./dynamo-elector.mjs";\n'
    "const line = () => new Promise((resolve) => process.stdin.once('data', resolve));\n",
}
#: Takes a lock that only its sidecar can release in time, and ends by itself if it gets a line.
HOLD = {
    "python": "with Elector(ARGUMENTS).lock('k', wait=20, ttl=3600) as lock:\n"
    "    print(lock.fencing_token, flush=True)\n    input()\n    os._exit(0)",
    "node": "await new Elector(ARGUMENTS).withLock('k', { waitMs: 20000, ttlMs: 3600000 }, async (lock) => {\n"
    "  console.log(String(lock.fencingToken)); await line(); process.exit(0); });",
}
#: Prints the class and the text of the error.
REFUSED = {
    "python": "try: Elector().KIND('k', wait=3000)\nexcept ElectorError as error: print(type(error).__name__, error)",
    "node": "await new Elector().KIND('k', { waitMs: 3e6 }, () => {})\n"
    "  .catch((error) => console.log(error.constructor.name, error.message));",
}


class Own:
    def setUp(self):
        self.stack = contextlib.ExitStack()
        self.addCleanup(self.stack.close)
        self.fleet = self.stack.enter_context(Fleet())
        # No lease runs out by itself during a test.
        self.fleet.variables |= {"DYNAMO_ELECTOR_TIMING": "default", "DYNAMO_ELECTOR_LEASE": "10m"}

    def start(self, **scripts):
        program = [sys.executable, "-c"] if self.language == "python" else [NODE, "--input-type=module", "-e"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        options = {"cwd": self.fleet.replica("a"), "env": self.fleet.variables, "start_new_session": True}
        process = subprocess.Popen([*program, PRELUDES[self.language] + scripts[self.language]], **pipes, **options)
        self.fleet.processes.append(process)
        self.stack.callback(process.stdin.close)
        self.stack.callback(process.stdout.close)
        return process

    def hold(self, python="", node=""):
        process = self.start(
            python=HOLD["python"].replace("ARGUMENTS", python), node=HOLD["node"].replace("ARGUMENTS", node)
        )
        self.assertRegex(process.stdout.readline(), r"^\d+\n")
        return process

    def tell(self, process):
        print(file=process.stdin, flush=True)

    def state(self, name="k"):
        return json.loads(self.fleet.run("status", name, "--json").stdout)["state"]

    def refusal(self, kind="lock"):
        node = REFUSED["node"].replace("KIND", f"with{kind.title()}")
        return self.start(python=REFUSED["python"].replace("KIND", kind), node=node).stdout.read()

    def test_any_end_releases_and_leaves_nothing(self):
        for end in [None, signal.SIGINT, signal.SIGTERM, signal.SIGKILL]:
            with self.subTest(end):
                holder = self.hold()
                self.assertEqual((self.state(), len(self.fleet.own_sidecars())), ("held", 1))
                os.killpg(holder.pid, end) if end else self.tell(holder)
                holder.stdout.read()  # The sidecar does not keep this pipe open.
                self.fleet.assert_nothing_is_left()
                self.assertEqual(self.state(), "released")

    def test_signals_for_the_whole_service_leave_the_locks_alone(self):
        process = self.start(
            python="elector = Elector()\nwith elector.lock('k') as lock:\n    print(flush=True)\n    input()\n"
            "    with elector.lock('other'): print(lock.sleep(2.5))",
            node="const elector = new Elector();\nawait elector.withLock('k', {}, async (lock) => {\n"
            "  console.log(); await line(); process.stdin.destroy();\n"
            "  console.log(await elector.withLock('other', {}, () => lock.sleep(2500))); });",
        )
        process.stdout.readline()
        for number in [signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1]:
            os.kill(self.fleet.own_sidecars()[0], number)
        self.tell(process)
        self.assertEqual((process.stdout.read().lower(), process.wait()), ("true\n", 0))

    def test_settle_delays_the_release_also_at_a_shared_sidecar(self):
        self.fleet.sidecar("a")
        for address in ["", "'unix:elector.sock', "]:
            with self.subTest(address):
                holder = self.hold(python=f"{address}settle=1.5", node=f"{address}{{ settleMs: 1500 }}")
                killed_at = time.monotonic()
                self.fleet.kill(holder)
                wait_for("the release", lambda: self.state() == "released")
                self.assertGreater(time.monotonic() - killed_at, 1.5)

    def test_shared_sidecar_keeps_its_promise_unless_it_is_asked(self):
        self.fleet.sidecar("a")
        self.fleet.kill(self.hold(python="'unix:elector.sock'", node="'unix:elector.sock'"))
        time.sleep(1)
        self.assertEqual(self.state(), "held")

    def test_next_leader_follows_an_exit_without_a_release_and_a_failure_is_recorded(self):
        scripts = {
            "python": "Elector().lead('e', lambda term: (print(term.fencing_token, flush=True), term.stopping.wait()),"
            " ttl=3600)\ninput()\nos._exit(0)",
            "node": "new Elector().lead('e', { ttlMs: 3600000 }, (term) => (console.log(`${term.fencingToken}`), "
            "term.sleep(1e9)));\nawait line(); process.exit(0);",
        }
        first = self.start(**scripts)
        self.assertEqual(first.stdout.readline(), "1\n")
        second = self.start(**scripts)
        wait_for("the second sidecar", lambda: len(self.fleet.own_sidecars()) == 2)
        time.sleep(1)
        ended_at = time.monotonic()
        self.tell(first)
        self.assertEqual(second.stdout.readline(), "2\n")
        print(f"{self.language}: the next leader works {time.monotonic() - ended_at:.2f} s after an exit")
        self.assertEqual(self.end_reason(), "work_failed")

    def end_reason(self):
        """Of the first term of the election `e`."""

        def read():
            terms = json.loads(self.fleet.run("history", "e", "--json").stdout)["terms"]
            return next(term["end_reason"] for term in terms if term["fencing_token"] == 1)

        return wait_for("the end of the term", read)

    def leader(self):
        """It stops its leader if it gets a line."""
        process = self.start(
            python="leader = Elector().lead('e', lambda term: (print(flush=True), term.stopping.wait()))\n"
            "input()\nleader.stop()",
            node="const leader = new Elector().lead('e', {}, (term) => (console.log(), term.sleep(1e9)));\n"
            "await line(); await leader.stop(); process.exit(0);",
        )
        self.assertEqual(process.stdout.readline(), "\n")
        return process

    def test_term_of_a_killed_leader_has_failed(self):
        self.fleet.kill(self.leader())
        self.assertEqual(self.end_reason(), "work_failed")

    def test_term_of_a_stopped_leader_has_not_failed(self):
        self.tell(self.leader())
        self.assertEqual(self.end_reason(), "work_ended")

    def test_dead_sidecar_is_replaced_and_its_leases_are_lost(self):
        process = self.start(
            python="elector = Elector()\nlock = elector.lock('k', ttl=3600)\nprint(flush=True)\nlock.lost.wait()\n"
            "try: lock.ensure()\nexcept Lost as error: print(error, flush=True)\n"
            "with elector.lock('other'): print('replaced', flush=True); input()",
            node="const elector = new Elector();\n"
            "await elector.withLock('k', { ttlMs: 3600000 }, (lock) => (console.log(), lock.sleep(1e9)))\n"
            "  .catch((error) => console.log(error.message));\n"
            "await elector.withLock('other', {}, () => (console.log('replaced'), line()));",
        )
        process.stdout.readline()
        os.kill(dead := self.fleet.own_sidecars()[0], signal.SIGKILL)
        self.assertIn("lost", (said := "".join(iter(process.stdout.readline, "replaced\n"))))
        self.assertIn("sidecar has ended", said)
        self.assertFalse(os.path.exists(f"/proc/{dead}"), "a zombie")

    def test_electors_share_a_sidecar_and_idle_ones_do_not_pile_up(self):
        process = self.start(
            python="with Elector().lock('k') as kept:\n"
            "    for number in range(16): Elector(embedded=f'{number // 2}.db').lock('k').release()\n"
            "    print(kept.sleep(0), flush=True)\n    input()",
            node="await new Elector().withLock('k', {}, async (kept) => {\n"
            "  for (let n = 0; n < 16; n++)\n"
            "    await new Elector({ embedded: `${n >> 1}.db` }).withLock('k', {}, () => {});\n"
            "  console.log(await kept.sleep(0)); await line(); });",
        )
        self.assertEqual(process.stdout.readline().lower(), "true\n")
        wait_for("one in use, the latest, and three idle ones", lambda: len(self.fleet.own_sidecars()) == 5)

    def test_lock_beyond_the_limit_on_open_files_is_refused_and_none_is_lost(self):
        process = self.start(
            python="locks = []\nprint(flush=True)\ninput()\ntry:\n"
            "    while len(locks) < 70: locks.append(Elector().lock(f'k{len(locks)}'))\n"
            "except Unavailable as error: print(len(locks), error)\n"
            "time.sleep(2.5)\nfor lock in locks: lock.release()",
            node="console.log(); await line(); process.stdin.destroy();\n"
            "const nest = (held) => held < 70 && new Elector().withLock(`k${held}`, {}, () => nest(held + 1))\n"
            "  .catch((error) => (console.log(`${held} ${error.message}`), new Promise((go) => setTimeout(go, 2500))));"
            "await nest(0);",
        )
        process.stdout.readline()
        resource.prlimit(process.pid, resource.RLIMIT_NOFILE, (128, 128))

        self.tell(process)

        self.assertRegex(process.stdout.read(), r"\A36 the sidecar's limit of 128 open files .*\n\Z")
        self.assertEqual(process.wait(), 0)

    def test_wrong_settings_name_their_cause_at_once(self):
        usual = self.fleet.variables
        for wrong, cause in [
            ({"DYNAMO_ELECTOR_TIMING": "slow"}, "invalid value 'slow'"),
            ({"DYNAMO_ELECTOR_EMBEDDED": "/no/such/folder/locks.db"}, "can't open /no/such/folder"),
            ({"PATH": "/nowhere"}, "dynamo-elector.*install"),
        ]:
            with self.subTest(wrong):
                self.fleet.variables = usual | wrong
                self.assertRegex(self.refusal(), f"^ElectorError .*{cause}")
        self.fleet.assert_nothing_is_left()

    def test_missing_table_and_permission_name_their_cause(self):
        class Refusing(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                self.rfile.read(int(self.headers["Content-Length"]))
                body = json.dumps({"__type": f"com.amazonaws.dynamodb.v20120810#{code}", "message": "no"}).encode()
                self.send_response(400)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_): ...

        table = self.stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Refusing))
        threading.Thread(target=table.serve_forever, daemon=True).start()
        self.stack.callback(table.shutdown)
        self.fleet.use_endpoint(f"http://127.0.0.1:{table.server_port}")
        for code, kind, cause in [
            ("ResourceNotFoundException", "lock", "no such table"),
            ("AccessDeniedException", "lock", "denied|permi"),
            ("AccessDeniedException", "term", "denied|permi"),
        ]:
            with self.subTest(code=code, kind=kind):
                self.assertRegex(self.refusal(kind), f"(?im)^ElectorError .*({cause})")


NODE = subprocess.check_output(["node", "-p", "process.execPath"], text=True).strip()


class Node(Own, unittest.TestCase):
    language = "node"

    def test_worker_thread_has_a_sidecar_that_ends_with_it(self):
        client = json.dumps(str(ROOT / "clients/node/dynamo-elector.mjs"))
        inner = f"import({client}).then(({{ Elector }}) => new Elector().withLock('k', {{ ttlMs: 1000 }}, (lock) => "
        inner += "(console.log('held'), lock.sleep(1e9))))"
        process = self.start(
            node="import { Worker } from 'node:worker_threads';"
            f"const worker = new Worker({json.dumps(inner)}, {{ eval: true }});"
            "await line(); await worker.terminate(); await line();"
        )
        self.assertEqual(process.stdout.readline(), "held\n")
        self.tell(process)
        wait_for("the end of the sidecar", lambda: not self.fleet.own_sidecars())
        self.assertEqual((self.state(), process.poll()), ("released", None))


class Python(Own, unittest.TestCase):
    language = "python"

    def test_forked_child_has_a_sidecar_of_its_own_which_outlives_the_parent(self):
        for patch in ["", "from gevent import monkey; monkey.patch_all()\n"]:
            with self.subTest(patch):
                process = self.start(
                    python=f"{patch}elector = Elector()\nlock = elector.lock('k', ttl=3600)\n"
                    "import warnings; warnings.filterwarnings('ignore', '.*is multi-threaded')\n"
                    "if os.fork(): os._exit(0)\n"
                    "with elector.lock('k', wait=20) as again: print(again.fencing_token - lock.fencing_token)"
                )
                self.assertEqual(process.stdout.read(), "1\n")
                self.fleet.assert_nothing_is_left()

    def test_closed_files_are_no_proof_of_the_end(self):
        process = self.start(
            python="lock = Elector().lock('k', ttl=3600)\nos.closerange(3, 1000)\nprint(flush=True)\ninput()"
        )
        process.stdout.readline()
        time.sleep(1)
        self.assertEqual(self.state(), "held")

    def test_asyncio_starts_one_too_and_its_log_goes_to_the_application(self):
        process = self.start(
            python="import asyncio, logging\nlogging.basicConfig(level='INFO')\nasync def main():\n"
            "    async with AsyncElector().term('e', wait=20) as term: await term.sleep(0.5)\nasyncio.run(main())"
        )
        self.assertRegex(process.stdout.read(), "INFO:dynamo_elector:sidecar: elected")
        self.assertEqual((process.wait(), self.fleet.own_sidecars()), (0, []))


if __name__ == "__main__":
    unittest.main()
