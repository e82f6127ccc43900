// The Node client against a real sidecar, which test_python.py has started.

import assert from "node:assert/strict";
import test from "node:test";
import { setTimeout as delay } from "node:timers/promises";

import { Busy, Elector, ElectorError, Lost, Unavailable } from "../node/dynamo-elector.mjs";

const elector = new Elector(`unix:${process.env.SOCKET}`);
const token = (lease) => lease.fencingToken;

test("lock is renewed, and released also after an error", async () => {
  const name = "customer/a b&wait=1+é#";
  const work = async (lock) => {
    assert.equal(await lock.sleep(4500), true);
    assert.equal(lock.name, name);
    assert.throws(() => lock.ensure(3000), Lost);
    await assert.rejects(elector.withLock(name, { waitMs: 200 }, token), (error) => error instanceof Busy && !!error.holder);
    throw new RangeError("broken");
  };
  await assert.rejects(elector.withLock(name, { ttlMs: 3000 }, work), RangeError);
  assert.equal(await elector.withLock(name, {}, token), 2);
  assert.equal(await elector.withLock("export", { slots: 1 }, (lock) => lock.slot), 0);
});

test("lock is valid after a wait that is longer than its ttl, and a signal ends a wait", async () => {
  const { next } = await elector.withLock("wait", {}, async () => {
    const next = elector.withLock("wait", { waitMs: Infinity, ttlMs: 1000 }, (lock) => lock.ensure(500));
    const limited = elector.withLock("wait", { waitMs: Infinity, signal: AbortSignal.timeout(2000) }, token);
    await assert.rejects(limited, { name: "TimeoutError" });
    return { next };
  });
  await next;
});

test("leader reports failed work, leads again, and stops", async () => {
  const [tokens, errors] = [[], []];
  const leader = elector.lead("leader", { onError: (error) => errors.push(error.message) }, async (term) => {
    if (tokens.push(term.fencingToken) === 1) throw new Error("broken");
    while (await term.sleep(60_000));
  });
  while (tokens.length < 2) await delay(20);
  await elector.lead("leader", {}, () => tokens.push("follower")).stop();
  await leader.stop();
  assert.deepEqual([tokens, errors], [[1, 2], ["broken"]]);
  assert.equal(await elector.withTerm("leader", { waitMs: 20_000 }, token), 3);
});

test("mistakes name their cause", async () => {
  const isFinal = (error) => error.constructor === ElectorError && /ttl must be/.test(error.message);
  await assert.rejects(elector.withLock("k", { ttlMs: 10, waitMs: Infinity }, token), isFinal);
  await assert.rejects(new Elector("unix:missing.sock").withLock("k", {}, token), Unavailable);
  assert.throws(() => new Elector("/run/elector.sock"), TypeError);
});
