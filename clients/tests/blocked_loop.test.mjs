// Node processes whose event loop is blocked while a request is in flight. test_node.py runs it. The tests mostly wait.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { createInterface } from "node:readline";
import { describe, test } from "node:test";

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
});
