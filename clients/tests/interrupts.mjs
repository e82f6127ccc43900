// The Node client's part of interrupts.py: interrupts.mjs ADDRESS COUNT. Prints how many blocks have run.

import assert from "node:assert/strict";
import { setImmediate as turn } from "node:timers/promises";

import { Elector } from "../node/dynamo-elector.mjs";

const [elector, count, tokens] = [new Elector(process.argv[2]), Number(process.argv[3]), new Map()];
let [spanMs, cancelled, ran] = [10, 0, 0];

function step(lock) {
  const latest = tokens.get(lock.name) ?? 0;
  assert.ok(lock.remainingMs() > 0, `a step runs after the end of the lease of ${lock.name}`);
  assert.ok(lock.fencingToken >= latest, `a step of ${lock.name} has token ${lock.fencingToken} after ${latest}`);
  tokens.set(lock.name, lock.fencingToken);
  ran++;
}

async function caller() {
  while (cancelled < count) {
    const options = { waitMs: 60_000, ttlMs: 3_600_000, signal: AbortSignal.timeout(Math.round(Math.random() * spanMs)) };
    try {
      await elector.withLock(`node/${Math.floor(Math.random() * 4)}`, options, (lock) => turn(lock).then(step));
      spanMs *= 0.9;
    } catch (error) {
      assert.equal(error.name, "TimeoutError", error);
      [spanMs, cancelled] = [spanMs * 1.02, cancelled + 1];
    }
  }
}

await Promise.all(Array.from({ length: 4 }, caller));
console.log(ran);
