// The Node client where its users do not follow the recipe. test_python.py has started the sidecar.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import net from "node:net";
import path from "node:path";
import test from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { Worker } from "node:worker_threads";

import { Busy, Elector, Lost } from "../node/dynamo-elector.mjs";

const client = new URL("../node/dynamo-elector.mjs", import.meta.url).href;
const address = `unix:${process.env.SOCKET}`;
const elector = new Elector(address);
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
const isFree = (name) => elector.withLock(name, {}, () => true).catch((error) => assert.ok(error instanceof Busy) ?? false);

/** An elector whose answers pass `beforeAnswer`. */
async function relayed(context, beforeAnswer) {
  const server = net.createServer({ allowHalfOpen: true }, async (near) => {
    const [request] = await once(near.on("error", () => {}), "data");
    const far = net.connect(process.env.SOCKET);
    far.write(request);
    const answer = Buffer.concat(await far.toArray());
    await beforeAnswer(String(request));
    near.end(answer);
  });
  await once(server.listen(`${process.env.SOCKET}.relay`), "listening");
  context.after(() => server.close());
  return new Elector(`${address}.relay`);
}

test("copy for another thread does not look like a living lease", async () => {
  const copy = await elector.withLock("copy", {}, (lock) => structuredClone(lock));
  assert.throws(() => copy.lost.aborted, TypeError);
  assert.equal(copy.fencingToken, 1);
});

test("worker thread holds a lock of its own, which ends with the thread", async () => {
  const script = `import(${JSON.stringify(client)}).then(({ Elector }) =>
    new Elector(${JSON.stringify(address)}).withLock("thread", { ttlMs: 1000 }, (lock) => {
      require("node:worker_threads").parentPort.postMessage(lock.fencingToken);
      return lock.sleep(60_000);
    }))`;
  const worker = new Worker(script, { eval: true });
  assert.deepEqual([await once(worker, "message"), await isFree("thread")], [[1], false]);
  await worker.terminate();
  assert.equal(await elector.withLock("thread", { waitMs: 20_000 }, (lock) => lock.fencingToken), 2);
});

test("no number lets ensure pass for a lost lease", async () => {
  const lost = await elector.withLock("number", {}, (lock) => lock);
  for (const ms of [-1, NaN, "1s"]) assert.throws(() => lost.ensure(ms), Lost);
});

test("signals read the clock if no timer can fire", async () => {
  const seen = [];
  const work = (lock) => seen.push(block(1200), lock.stopping.aborted, lock.lost.aborted);
  await assert.rejects(elector.withLock("clock", { ttlMs: 1000 }, work), Lost);
  assert.deepEqual(seen.slice(1), [true, true]);
});

test("grant that crosses a cancel is given back, and runs no work", async (context) => {
  let [cancel, crosses] = [];
  const slow = await relayed(context, async (request) => {
    if (request.includes(crosses)) cancel.abort();
    await delay(request.includes("/v1/locks") ? 400 : 0);
  });
  for (crosses of ["/v1/locks", "/renew"]) {
    cancel = new AbortController();
    const options = { ttlMs: 3_600_000, signal: cancel.signal };
    await assert.rejects(slow.withLock("cross", options, () => {}), { name: "AbortError" });
    assert.ok(await isFree("cross"), crosses);
  }
});

test("silent sidecar leaves time to finish, and is named", async (context) => {
  const silent = await relayed(context, (request) => delay(request.includes("/renew") ? 4000 : 0));
  let left;
  const work = async (lock) => {
    await once(lock.stopping, "abort");
    left = lock.remainingMs();
    if (left) await once(lock.lost, "abort");
  };
  await assert.rejects(silent.withLock("silent", {}, work), /no answer from the sidecar/);
  assert.ok(left > 0);
});

test("faulty onError does not end the campaigns", async (context) => {
  context.mock.method(console, "warn", () => {});
  let terms = 0;
  const onError = () => assert.fail("faulty");
  const leader = elector.lead("faulty", { onError }, (term) => (++terms === 1 ? assert.fail("work") : term.sleep(60_000)));
  for (const end = Date.now() + 20_000; terms < 2 && Date.now() < end; ) await delay(20);
  await leader.stop();
  assert.equal(terms, 2);
});

test("misspelt options are refused", async () => {
  for (const options of [{ wait: 5000 }, { ttl: 1 }, { watchdogMs: NaN }]) {
    await assert.rejects(elector.withLock("options", options, () => {}), TypeError);
  }
  assert.throws(() => new Elector(address, { token_file: "token" }), /token_file/);
});

test("relative socket outlasts chdir", () => {
  const script = `const elector = new (await import(${JSON.stringify(client)})).Elector("unix:elector.sock");
    await elector.withLock("chdir", { ttlMs: 1000 }, (lock) => (process.chdir("/"), lock.sleep(1500)));`;
  execFileSync(process.execPath, ["--input-type=module", "-e", script], { cwd: path.dirname(process.env.SOCKET) });
});
