// A client for chaos.py: worker.mjs [ADDRESS]. It leads, takes locks, and writes down what it believes.

import { writeSync } from "node:fs";

import { Elector } from "../node/dynamo-elector.mjs";

const elector = new Elector(process.argv[2]);
const now = () => Number(process.hrtime.bigint()) / 1e9;

function note(lease, kind, at, left) {
  const name = lease.slot === null ? lease.name : `${lease.name}/${lease.slot}`;
  writeSync(1, `${name} ${lease.fencingToken} ${process.pid} ${kind} ${at} ${left / 1000}\n`);
}

async function work(lease, steps = Infinity) {
  do {
    const [at, left] = [now(), lease.remainingMs()];
    if (left) note(lease, "act", at, left);
  } while ((await lease.sleep(50)) && --steps);
  note(lease, "end", now(), 0);
}

elector.lead("billing", { ttlMs: 2000, onError() {} }, work);
for (;;) {
  for (const [name, slots] of [["customer/7"], ["export", 2]]) {
    await elector.withLock(name, { waitMs: 5000, ttlMs: 2000, slots }, (lock) => work(lock, 6)).catch(() => {});
  }
}
