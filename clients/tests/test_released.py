"""The names and call signatures that the manual of the released version shows. `.ci/baseline` names that version.

Leases and leaders come from an elector, so their constructors are not listed.
"""

import asyncio
import inspect
import json
import subprocess
import sys
import unittest

from fleet import ROOT, Fleet

sys.path.insert(0, str(ROOT / "clients/python"))
import dynamo_elector  # noqa: E402

BASELINE = (ROOT / ".ci/baseline").read_text().strip()

PYTHON = {
    "Elector": lambda address=None, *, token_file=None, embedded=None, settle=None: ...,
    "Elector.lock": lambda self, name, *, wait=0, ttl=None, slots=None, watchdog=None: ...,
    "Elector.term": lambda self, name, *, wait=0, ttl=None, watchdog=None: ...,
    "Elector.lead": lambda self, name, work, *, ttl=None, watchdog=None: ...,
    "Lease.remaining": lambda self: ...,
    "Lease.ensure": lambda self, seconds=0: ...,
    "Lease.sleep": lambda self, seconds: ...,
    "Lease.release": lambda self: ...,
    "Leader.stop": lambda self, timeout=10: ...,
    "Leader.wait": lambda self: ...,
    "AsyncElector": lambda address=None, *, token_file=None, embedded=None, settle=None: ...,
    "AsyncElector.lock": lambda self, name, *, wait=0, ttl=None, slots=None, watchdog=None: ...,
    "AsyncElector.term": lambda self, name, *, wait=0, ttl=None, watchdog=None: ...,
    "AsyncElector.lead": lambda self, name, work, *, ttl=None, watchdog=None: ...,
    "AsyncLease.remaining": lambda self: ...,
    "AsyncLease.ensure": lambda self, seconds=0: ...,
    "AsyncLease.sleep": lambda self, seconds: ...,
    "AsyncLeader.stop": lambda self, timeout=10: ...,
    "AsyncLeader.wait": lambda self: ...,
}
EXPORTED = {"Busy", "ElectorError", "Lost", "Unavailable"} | {name.split(".")[0] for name in PYTHON}

# Each takes a lock through a sidecar that it starts itself.
AUTO_STARTED = {
    "python/dynamo_elector.py": [
        sys.executable,
        "-c",
        "from dynamo_elector import Elector\nwith Elector().lock('python', wait=30) as lock: print(lock.fencing_token)",
    ],
    "node/dynamo-elector.mjs": [
        "node",
        "--input-type=module",
        "-e",
        """import { Elector } from "./dynamo-elector.mjs";
        await new Elector().withLock("node", { waitMs: 30_000 }, (lock) => console.log(lock.fencingToken));""",
    ],
}

# JavaScript has no signatures to read, so this calls each method with each option.
NODE = """
import assert from "node:assert/strict";
import { Busy, Elector, ElectorError, Lease, Lost, Unavailable } from "./dynamo-elector.mjs";
for (const kind of [Busy, Lost, Unavailable]) assert.ok(new kind("text") instanceof ElectorError);
for (const kind of [Busy, ElectorError, Lost, Unavailable]) assert.equal(new kind("text").name, kind.name);
assert.ok(new ElectorError("text") instanceof Error);
const elector = new Elector("unix:elector.sock", { tokenFile: "token", settleMs: 0 });
assert.ok([new Elector(), new Elector({ embedded: "locks.db", settleMs: 0 })].every((own) => own instanceof Elector));
const options = { waitMs: 20_000, ttlMs: 20_000, watchdogMs: 20_000, signal: new AbortController().signal };
const describe = async (lease) => {
  lease.ensure();
  lease.ensure(1);
  const signals = [lease.stopping, lease.lost].every((signal) => signal instanceof AbortSignal);
  const works = lease instanceof Lease && signals && lease.remainingMs() > 0 && (await lease.sleep(1));
  return [lease.name, lease.slot, lease.fencingToken, works];
};
const seen = [await elector.withLock("l", { ...options, slots: 1 }, describe)];
seen.push(await elector.withTerm("t", options, describe));
let leader;
await new Promise((resolve, onError) => {
  const work = async (term) => resolve(seen.push(await describe(term)));
  leader = elector.lead("e", { ttlMs: 20_000, watchdogMs: 20_000, signal: options.signal, onError }, work);
});
await leader.stop();
await leader.wait();
assert.deepEqual([leader.isLeader, leader.error], [false, null]);
console.log(JSON.stringify(seen));
"""


class Released(unittest.TestCase):
    def test_python_signatures_only_grow(self):
        for name, pinned in PYTHON.items():
            function = dynamo_elector
            for part in name.split("."):
                function = getattr(function, part)
            now, then = (inspect.signature(it).parameters for it in (function, pinned))
            for place, old in enumerate(then.values()):
                with self.subTest(f"{name}: {old}"):
                    new = now[old.name]
                    self.assertEqual(new.kind, old.kind)
                    self.assertIn(old.default, (old.empty, new.default))
                    self.assertTrue(old.kind == old.KEYWORD_ONLY or list(now)[place] == old.name)
            required = [new for new in now.values() if new.name not in then and new.default is new.empty]
            self.assertEqual(required, [], name)

    def test_python_types_and_attributes(self):
        self.assertLessEqual(EXPORTED, set(dynamo_elector.__all__))
        for error in ["Busy", "Lost", "Unavailable"]:
            self.assertTrue(issubclass(getattr(dynamo_elector, error), dynamo_elector.ElectorError))
        with Fleet() as fleet:
            fleet.sidecar("a")
            elector = dynamo_elector.Elector(f"unix:{fleet.replica('a')}/elector.sock")
            with elector.lock("l", slots=1) as lock:
                self.assertIsInstance(lock, dynamo_elector.Lease)
                self.assertEqual((lock.name, lock.slot, lock.fencing_token), ("l", 0, 1))
                for signal in [lock.stopping, lock.lost]:
                    self.assertFalse(signal.is_set() or signal.wait(0))
                self.assertTrue(lock.sleep(0))
                with self.assertRaises(dynamo_elector.Busy) as busy:
                    elector.lock("l", slots=1)
                self.assertTrue(busy.exception.holder)
            leader = elector.lead("e", lambda term: term.stopping.wait())
            self.assertIsInstance(leader, dynamo_elector.Leader)
            leader.stop()
            self.assertTrue(leader.wait())
            self.assertEqual((leader.is_leader, leader.error), (False, None))

    def test_asyncio_types_and_attributes(self):
        async def use(elector):
            async with elector.lock("l", slots=1) as lock:
                self.assertIsInstance(lock, dynamo_elector.AsyncLease)
                self.assertEqual((lock.name, lock.slot, lock.fencing_token), ("l", 0, 1))
                self.assertFalse(lock.stopping.is_set() or lock.lost.is_set())
                self.assertTrue(await lock.sleep(0))
            self.assertTrue(await lock.lost.wait())
            leader = elector.lead("e", lambda term: term.stopping.wait())
            self.assertIsInstance(leader, dynamo_elector.AsyncLeader)
            await leader.stop()
            await leader.wait()
            self.assertEqual((leader.is_leader, leader.error), (False, None))

        with Fleet() as fleet:
            fleet.sidecar("a")
            asyncio.run(use(dynamo_elector.AsyncElector(f"unix:{fleet.replica('a')}/elector.sock", settle=0)))

    def test_released_clients_start_this_program(self):
        """They use a flag and an output that the help does not show."""
        with Fleet(copies_clients=False) as fleet:
            for client, words in AUTO_STARTED.items():
                source = subprocess.check_output(["git", "show", f"{BASELINE}:clients/{client}"], cwd=ROOT)
                (fleet.replica("a") / client.split("/")[1]).write_bytes(source)
                token = subprocess.check_output(words, cwd=fleet.replica("a"), env=fleet.variables, timeout=60)
                self.assertEqual(token, b"1\n", client)

    def test_node_names_and_options(self):
        with Fleet() as fleet:
            fleet.sidecar("a")
            (fleet.replica("a") / "token").write_text("secret")
            seen = subprocess.check_output(["node", "--input-type=module", "-e", NODE], cwd=fleet.replica("a"))
            self.assertEqual(json.loads(seen), [["l", 0, 1, True], ["t", None, 1, True], ["e", None, 1, True]])


if __name__ == "__main__":
    unittest.main()
