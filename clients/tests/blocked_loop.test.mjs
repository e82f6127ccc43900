// Node processes whose event loop is blocked while a request is in flight. test_node.py runs it. The tests mostly wait.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync } from "node:fs";
import http from "node:http";
import net from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { createInterface } from "node:readline";
import { json } from "node:stream/consumers";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";

import { Busy, Elector } from "../node/dynamo-elector.mjs";

const client = JSON.stringify(new URL("../node/dynamo-elector.mjs", import.meta.url).href);
const PRELUDE = `
  import { subscribe } from "node:diagnostics_channel";
  import { once } from "node:events";
  import { readdirSync, readFileSync, readSync, writeSync } from "node:fs";
  import { setImmediate as nextTurn, setTimeout as delay } from "node:timers/promises";
  import { Elector } from ${client};

  const sockets = [];
  subscribe("net.client.socket", ({ socket }) => sockets.push(socket));

  const print = (line) => writeSync(1, line + "\\n");
  const blockFor = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
  function blockUntilResumed() {
    print("blocked");
    readSync(0, Buffer.alloc(1));
  }`;

const token = (lease) => lease.fencingToken;
const newFolder = () => mkdtempSync(path.join(tmpdir(), "blocked"));

/** Runs the script in a process of its own. `next` resolves to its next line, and `resume` ends `blockUntilResumed`. */
function start(context, script) {
  const child = spawn(process.execPath, ["--input-type=module", "-e", PRELUDE + script]);
  context.after(() => child.kill("SIGKILL"));
  child.stderr.pipe(process.stderr);

  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  return { next: async () => (await lines.next()).value, resume: () => child.stdin.write("\n") };
}

async function until(isTrue) {
  const deadline = Date.now() + 60_000;
  while (!(await isTrue())) {
    assert.ok(Date.now() < deadline, `not in time: ${isTrue}`);
    await delay(100);
  }
}

/** Starts a shared sidecar on a new table. Its drain is so long that it never ends a lease during a test. */
async function startSidecar(context) {
  const folder = newFolder();
  const socketPath = path.join(folder, "socket");
  const address = `unix:${socketPath}`;
  const words = ["serve", "--for-clients", "*", "--listen", address, "--drain", "5m"];
  const env = { ...process.env, DYNAMO_ELECTOR_EMBEDDED: path.join(folder, "locks.db") };
  const child = spawn(process.env.PROGRAM, words, { env, stdio: "ignore" });
  context.after(() => child.kill("SIGKILL"));

  async function request(method, target) {
    const sent = http.request({ socketPath, method, path: target, agent: false }).end();
    const [response] = await once(sent, "response");
    return json(response);
  }

  await until(() => existsSync(socketPath) && request("GET", "/livez").catch(() => false));
  return { child, socketPath, address, request };
}

/** The ways in which a lease is told to stop. */
const ENDS = {
  pause: (sidecar) => sidecar.request("POST", "/v1/operator/pause?name=k&by=test"),
  handoff: (sidecar) => sidecar.request("POST", "/v1/operator/hand-off?name=k&by=test"),
  shutdown: (sidecar) => sidecar.child.kill("SIGTERM"),
};

/**
 * Starts a process that runs `call`, and blocks its event loop from its request for the lease "k" until the sidecar has
 * granted that lease and says that it must stop. Then the process runs `rest`. `renew` asks about that lease.
 */
async function grantAndEndWhileBlocked(context, { call, end, rest }) {
  const sidecar = await startSidecar(context);

  // The requests pass this relay, so that the test decides when the lease is granted, and learns its id.
  const relay = net.createServer({ allowHalfOpen: true }).listen(`${sidecar.socketPath}.relay`);
  context.after(() => relay.close());
  function forward(near) {
    const far = net.connect(sidecar.socketPath);
    near.on("error", () => far.destroy());
    far.on("error", () => near.destroy());
    near.pipe(far);
    far.pipe(near);
    return far;
  }

  const script = `
    const elector = new Elector(${JSON.stringify(`${sidecar.address}.relay`)});
    ${call};
    while (sockets.length === 0 || sockets[0].connecting) await nextTurn();
    blockUntilResumed();
    ${rest};`;
  const waiter = start(context, script);
  const [connection] = await once(relay, "connection");
  relay.on("connection", forward);
  assert.equal(await waiter.next(), "blocked");

  const [response] = await once(forward(connection), "data");
  const { id } = JSON.parse(String(response).split("\r\n\r\n")[1]);
  const renew = () => sidecar.request("POST", `/v1/leases/${id}/renew`);

  // The client renews a grant before the work only if it has waited for a tenth of the promise.
  await delay(1000);
  await ENDS[end](sidecar);
  await until(async () => (await renew()).stop);

  waiter.resume();
  return { waiter, renew };
}

describe("blocked event loop", { concurrency: true, timeout: 150_000 }, () => {
  test("keeps a lock whose request times out between the grant and the end of the response", async (context) => {
    const embedded = path.join(newFolder(), "locks.db");
    const script = `
      const elector = new Elector({ embedded: ${JSON.stringify(embedded)} });
      await elector.withLock("start", {}, () => {});
      const sidecar = Number(readFileSync("/proc/self/task/" + process.pid + "/children", "utf8"));
      const threads = "/proc/" + sidecar + "/task/";
      const isStopped = (thread) => readFileSync(threads + thread + "/stat", "utf8").includes(") T ");

      // The sidecar must not answer until the request is sent and its long timer is set.
      process.kill(sidecar, "SIGSTOP");
      while (!readdirSync(threads).every(isStopped)) await delay(1);
      const outcome = elector.withLock("k", {}, blockUntilResumed).then(() => "done", String);
      for (let turn = 0; turn < 5; turn++) await delay(2);
      await nextTurn();
      process.kill(sidecar, "SIGCONT");

      // One turn of the loop reads the grant, and the timeout fires before the next turn reads the end of the stream.
      blockFor(15_000);
      await nextTurn();
      const socket = sockets.at(-1);
      print(JSON.stringify({ hasReadGrant: socket.bytesRead > 0, hasReadEnd: socket.readableEnded }));
      blockFor(300);
      print(await outcome);`;
    const holder = start(context, script);
    assert.deepEqual(JSON.parse(await holder.next()), { hasReadGrant: true, hasReadEnd: false });
    assert.equal(await holder.next(), "blocked");

    // Without renewals, the lock would be free after 10.5 s.
    const rival = new Elector({ embedded });
    await assert.rejects(rival.withLock("k", { waitMs: 14_000 }, token), Busy);

    holder.resume();
    assert.equal(await holder.next(), "done");
    assert.equal(await rival.withLock("k", { waitMs: 60_000 }, token), 2);
  });

  for (const end of Object.keys(ENDS)) {
    test(`begins no leader's work in a term that a ${end} is ending`, async (context) => {
      const call = `const leader = elector.lead("k", { ttlMs: 300_000, onError() {} }, (term) => {
        if (term.fencingToken === 1) print("the work has begun");
        return term.sleep(Infinity);
      })`;
      const rest = `await once(process.stdin, "data"); await leader.stop(); print("stopped")`;
      const { waiter, renew } = await grantAndEndWhileBlocked(context, { call, end, rest });

      // After a shutdown, the sidecar exits with the release.
      await until(() => renew().then((response) => response.error, Boolean));
      waiter.resume();

      assert.equal(await waiter.next(), "stopped");
    });
  }

  for (const [method, end] of [["withTerm", "pause"], ["withTerm", "handoff"], ["withLock", "shutdown"]]) {
    test(`does not make ${method} without a time limit fail in a ${end}`, async (context) => {
      const call = `const outcome = elector.${method}("k", { waitMs: Infinity, ttlMs: 300_000 }, () => "done")`;
      const rest = `print(await outcome.catch(String))`;

      const { waiter } = await grantAndEndWhileBlocked(context, { call, end, rest });

      assert.equal(await waiter.next(), "done");
    });
  }

  test("releases a lock although the sidecar has closed the first connection for that", async (context) => {
    const sidecar = await startSidecar(context);
    const script = `
      const elector = new Elector(${JSON.stringify(sidecar.address)});
      const options = { ttlMs: 3_600_000 };
      await elector.withLock("first", options, async () => {
        let releasing;
        const second = await new Promise((resolve) => {
          releasing = elector.withLock("second", options, resolve);
        });

        // The signal fires as the release connects. Its request is sent in the next turn of the loop.
        if (!second.lost.aborted) await once(second.lost, "abort");
        blockUntilResumed();
        await releasing;
      });
      print("done");`;
    const holder = start(context, script);
    assert.equal(await holder.next(), "blocked");

    // When the sidecar closes this idle connection, it has closed the holder's older one.
    await net.connect(sidecar.socketPath).toArray();
    holder.resume();
    assert.equal(await holder.next(), "done");

    const rival = new Elector(sidecar.address);
    assert.equal(await rival.withLock("first", { waitMs: 10_000 }, token), 2);
    assert.equal(await rival.withLock("second", { waitMs: 10_000 }, token), 2);
  });
});
