"""The Python client against a real sidecar. The last tests run those of the Node client."""

import os
import socket
import subprocess
import sys
import threading
import time
import unittest

from fleet import ROOT, Fleet, wait_for

sys.path.insert(0, str(ROOT / "clients/python"))
from dynamo_elector import Busy, Elector, ElectorError, Lost, Unavailable  # noqa: E402


class Client(unittest.TestCase):
    def setUp(self):
        self.fleet = self.enterContext(Fleet())
        self.sidecar = self.fleet.sidecar("a")
        self.elector = Elector(f"unix:{self.fleet.replica('a')}/elector.sock")

    def test_lock_is_renewed_and_released_also_after_an_error(self):
        name = "customer/a b&wait=1+é#"
        with self.assertRaises(KeyError), self.elector.lock(name, ttl=1) as lock:
            self.assertTrue(lock.sleep(2.5))
            lock.ensure(0.2)
            self.assertRaisesRegex(Lost, "certain for only", lock.ensure, 1)
            with self.assertRaises(Busy) as busy:
                self.elector.lock(name, wait=0.2)
            self.assertTrue(busy.exception.holder)
            raise KeyError
        self.assertEqual((lock.name, lock.remaining()), (name, 0))
        with self.elector.lock(name) as lock, self.elector.lock("export", slots=1) as slot:
            self.assertEqual((lock.fencing_token, lock.slot, slot.slot), (2, None, 0))

    def test_forked_child_neither_holds_nor_releases(self):
        with self.elector.lock("k") as lock:
            if not (child := os.fork()):
                is_lost = lock.remaining() == 0 and lock.lost.is_set() and not lock.sleep(5)
                lock.release()
                self.elector.lock("other").release()
                os._exit(0 if is_lost else 1)
            self.assertEqual(os.waitpid(child, 0)[1], 0)
            self.assertRaises(Busy, self.elector.lock, "k")

    def test_hung_work_loses_its_term_to_another_leader(self):
        tokens, wake = [], threading.Event()

        def work(term):
            tokens.append(term.fencing_token)
            if len(tokens) == 1:
                wake.wait()
            while term.sleep(0.8):
                pass

        with self.assertLogs("dynamo_elector") as logs:
            leaders = [self.elector.lead("e", work, ttl=1, watchdog=0.5) for _ in range(2)]
            wait_for("the second term", lambda: len(tokens) == 2)
            wake.set()
            time.sleep(2)
        self.assertEqual(tokens, [1, 2], "a long sleep is no hang")
        self.assertIn("no life", logs.output[0])
        for leader in leaders:
            leader.stop()

    def test_failed_work_is_recorded_and_runs_again(self):
        terms = []

        def work(term):
            terms.append(term)
            assert len(terms) > 1
            term.stopping.wait()

        with self.assertLogs("dynamo_elector"):
            leader = self.elector.lead("e", work)
            wait_for("the second term", lambda: len(terms) == 2)
        leader.stop()
        self.assertTrue(terms[1].lost.is_set())
        wait_for("the history", lambda: "work_failed" in self.fleet.run("history", "e", "--json").stdout)

    def test_wait_outlasts_a_restart_of_the_sidecar(self):
        self.fleet.kill(self.sidecar)
        self.assertRaisesRegex(Unavailable, "elector.sock", self.elector.lock, "k")
        threading.Timer(0.5, self.fleet.sidecar, ["a"]).start()
        self.elector.lock("k", wait=20).release()

    def test_port_needs_the_token_and_mistakes_name_their_cause(self):
        with socket.create_server(("127.0.0.1", 0)) as free:
            address = f"127.0.0.1:{free.getsockname()[1]}"
        token = self.fleet.replica("b") / "token"
        token.write_text("\ufeffsecret\r\n")
        options = ["--for-clients", "k", "--listen", address, "--api-token-file", token]
        self.fleet.start("b", "dynamo-elector", "serve", *options)
        elector = Elector(f"http://{address}/", token_file=token)
        elector.lock("k", wait=20).release()
        self.assertRaisesRegex(ElectorError, "bearer token", Elector(address).lock, "k", wait=60)
        self.assertRaisesRegex(ElectorError, "--for-clients", elector.lock, "other", wait=60)
        self.assertRaisesRegex(ElectorError, "ttl must be", elector.lock, "k", ttl=0.1)
        self.assertRaises(ValueError, Elector, "/run/elector.sock")
        node = f"new (await import('./dynamo-elector.mjs')).Elector('{address}', {{ tokenFile: 'token' }})"
        script = f"await {node}.withLock('k', {{}}, () => {{}})"
        self.assertEqual(self.fleet.start("b", "node", "--input-type=module", "-e", script).wait(), 0)

    def test_node_client(self):
        self.node("node.test.mjs")

    def test_node_client_at_its_edges(self):
        self.node("edges.test.mjs")

    def node(self, file):
        variables = {"SOCKET": f"{self.fleet.replica('a')}/elector.sock"}
        subprocess.run(["node", ROOT / "clients/tests" / file], env=os.environ | variables, check=True, timeout=120)


if __name__ == "__main__":
    unittest.main()
