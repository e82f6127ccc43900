// Node processes that hang, are suspended or die while they hold a lock. test_node.py runs it. The tests mostly wait.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { createInterface } from "node:readline";
import { describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";

import { Busy, Elector } from "../node/dynamo-elector.mjs";

const client = JSON.stringify(new URL("../node/dynamo-elector.mjs", import.meta.url).href);
/** `block` prints a line, and blocks the event loop until the standard input ends. */
const PRELUDE = `import { readFileSync, writeSync } from "node:fs"; import { Elector } from ${client};
  const elector = new Elector();
  const block = () => (writeSync(1, "held\\n"), readFileSync(0));`;
const token = (lease) => lease.fencingToken;

/** Starts a holder on a new table, and waits for its first line. `other` is an elector of this process on that table. */
async function hold(context, script, variables = {}, flags = []) {
  const embedded = path.join(mkdtempSync(path.join(tmpdir(), "hangs")), "locks.db");
  const env = { ...process.env, DYNAMO_ELECTOR_EMBEDDED: embedded, ...variables };
  const holder = spawn(process.execPath, [...flags, "--input-type=module", "-e", PRELUDE + script], { env });
  context.after(() => holder.kill("SIGKILL"));
  const [lines, errors] = [holder.stdout, holder.stderr].map((input) => createInterface({ input })[Symbol.asyncIterator]());
  const next = async (from = lines) => (await from.next()).value;
  assert.equal(await next(), "held");
  const sidecar = Number(readFileSync(`/proc/${holder.pid}/task/${holder.pid}/children`, "utf8"));
  return { holder, sidecar, env, next, nextWarning: () => next(errors), other: new Elector({ embedded }) };
}

describe("holder of a lock", { concurrency: true, timeout: 150_000 }, () => {
  test("keeps it while the event loop is blocked", async (context) => {
    const script = `console.log(await elector.withLock("k", {}, () => (block(), true)).catch(String));`;
    const { holder, other, next } = await hold(context, script);
    await assert.rejects(other.withLock("k", { waitMs: 31_000 }, token), Busy);
    holder.stdin.end();
    assert.equal(await next(), "true");
    assert.equal(await other.withLock("k", {}, token), 2);
  });

  for (const [method, options] of [["withLock", "ttlMs: 10000"], ["withLock", "watchdogMs: 1000"], ["withTerm", "ttlMs: 10000"]]) {
    test(`loses it while blocked in ${method} with { ${options} }`, async (context) => {
      const script = `await elector.${method}("k", { waitMs: 20000, ${options} }, block).catch((it) => console.log(it.name));`;
      const { holder, other, next } = await hold(context, script);
      assert.equal(await other[method]("k", { waitMs: 60_000 }, token), 2);
      holder.stdin.end();
      assert.equal(await next(), "Lost");
    });
  }

  test("confirms 200 locks after a long step through one thread, which does not delay the exit", async (context) => {
    const script = `let threads = 0;
      process.on("worker", () => threads++);
      const locks = [];
      const nest = () => elector.withLock("k" + locks.length, { waitMs: 60_000 }, (lock) => (locks.push(lock) < 200 ? nest() : step()));
      function step() {
        block();
        for (const lock of locks) lock.ensure(1000);
      }
      console.log(await nest().then(() => "threads: " + threads, String));`;
    // With the default timing, a debug build needs most of a processor for the heartbeats of so many locks.
    const { holder, next } = await hold(context, script, { DYNAMO_ELECTOR_TIMING: "economy" });
    const exited = once(holder, "exit");

    await delay(12_000);
    holder.stdin.end();

    assert.equal(await next(), "threads: 1");
    assert.deepEqual(await exited, [0, null]);
  });

  for (const [flags, expected] of [[[], 1], [["--allow-worker"], 0]]) {
    test(`gets ${expected} warnings of --allow-worker under --permission ${flags}`, async (context) => {
      const permissions = ["--no-warnings", "--permission", "--allow-fs-read=*", "--allow-child-process", "--allow-net"];
      // Only a renewal could bring an hour, so each check asks the sidecar. The client skips that for 2 s after a failure.
      const script = `const warnings = [];
        console.warn = (line) => warnings.push(line);
        await elector.withLock("k", {}, async (lock) => {
          for (const pauseMs of [2500, 0]) {
            try { lock.ensure(3_600_000); } catch {}
            await lock.sleep(pauseMs);
          }
          block();
        });
        console.log(warnings.filter((line) => line.includes("--allow-worker")).length);`;
      const { holder, next } = await hold(context, script, {}, [...permissions, ...flags]);

      holder.stdin.end();

      assert.equal(await next(), String(expected));
    });
  }

  test("loses it while suspended", async (context) => {
    const script = `await elector.withLock("k", {}, block).catch((error) => console.log(error.name));`;
    const { holder, other, next } = await hold(context, script);
    holder.kill("SIGSTOP");
    assert.equal(await other.withLock("k", { waitMs: 60_000 }, token), 2);
    holder.kill("SIGCONT");
    holder.stdin.end();
    assert.equal(await next(), "Lost");
  });

  test("loses it when its worker thread is terminated", async (context) => {
    const inner = `import(${client}).then(({ Elector }) => new Elector().withLock("k", {}, (lock) =>
      (require("node:worker_threads").parentPort.postMessage(0), lock.sleep(1e9))))`;
    const script = `const { Worker } = await import("node:worker_threads");
      const worker = new Worker(${JSON.stringify(inner)}, { eval: true, execArgv: [] });
      worker.once("message", () => worker.terminate().then(block));`;
    const { other } = await hold(context, script);
    assert.equal(await other.withLock("k", { waitMs: 60_000 }, token), 2);
  });

  test("keeps no connection after the release", async (context) => {
    const script = `import { readdirSync } from "node:fs";
      const count = () => elector.withLock("k", {}, () => readdirSync("/proc/self/fd").length);
      const first = await count();
      for (let n = 0; n < 20; n++) await count();
      console.log("held\\n" + (await count() - first));`;
    assert.ok(Number(await (await hold(context, script)).next()) < 3);
  });

  test("logs the death of its sidecar, although the work checks nothing", async (context) => {
    const script = `await elector.withLock("k", {}, () => (console.log("held"), process.stdin.toArray()));`;
    const { sidecar, nextWarning } = await hold(context, script);
    process.kill(sidecar, "SIGKILL");
    const warning = await Promise.race([nextWarning(), delay(30_000, "silence", { ref: false })]);
    assert.match(warning, /k is lost: .*sidecar has ended: SIGKILL/);
  });

  test("gets Lost if the table stalls and the work has passed stopping on", async (context) => {
    const script = `import { once } from "node:events"; import net from "node:net";
      const silent = net.createServer().listen(0, "127.0.0.1");
      await once(silent, "listening");
      const work = async ({ stopping: signal }) => {
        const fetched = fetch("http://127.0.0.1:" + silent.address().port, { signal });
        const nested = elector.withLock("k", { waitMs: Infinity, signal }, () => {});
        console.log("held");
        const [nestedOutcome] = await Promise.allSettled([nested, fetched]);
        console.log(nestedOutcome.reason.name);
        await fetched;
      };
      await elector.withLock("k", {}, work).catch((error) => console.log(error.name));`;
    const { env, next } = await hold(context, script);

    // The embedded engine needs this file lock for each write. `cat` holds it until its input ends.
    const stall = spawn("flock", [`${env.DYNAMO_ELECTOR_EMBEDDED}-wal`, "cat"]);
    context.after(() => stall.stdin.end());
    const nestedError = await next();
    stall.stdin.end();

    assert.equal(await next(), "Lost");
    assert.equal(nestedError, "Lost");
  });

  for (const method of ["withLock", "withTerm"]) {
    test(`is replaced by the first ${method} of a new process after a crash, also with a long lease`, async (context) => {
      const variables = { DYNAMO_ELECTOR_TIMING: "default", DYNAMO_ELECTOR_LEASE: "15s" };
      const first = `await elector.${method}("k", { waitMs: 20_000 }, block);`;
      const { holder, sidecar, env, other } = await hold(context, first, variables);
      await assert.rejects(other[method]("k", {}, token), Busy);
      process.kill(sidecar, "SIGKILL");
      holder.kill("SIGKILL");
      await delay(16_000);
      const script = `${PRELUDE} console.log(await elector.${method}("k", {}, (lease) => "token " + lease.fencingToken));`;
      const next = spawn(process.execPath, ["--input-type=module", "-e", script], { env, stdio: ["ignore", "pipe", 2] });
      assert.equal(String(await next.stdout.toArray()).trim(), "token 2");
    });
  }
});
