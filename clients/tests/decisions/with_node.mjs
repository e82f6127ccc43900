// Runs cases against the Node client, with a fake clock, event loop and sidecar. The cases arrive as JSON on the
// standard input, and their decisions leave on the standard output.

import childProcess from "node:child_process";
import { EventEmitter } from "node:events";
import { syncBuiltinESMExports } from "node:module";
import net from "node:net";
import { json } from "node:stream/consumers";
import { scheduler, setImmediate as runMicrotasks } from "node:timers/promises";
import vm from "node:vm";
import workerThreads from "node:worker_threads";

/** No case takes this long. */
const END_OF_TIME_MS = 1_000_000;
/** The sidecar closes a connection that has sent no request for this long. */
const HEADER_TIMEOUT_MS = 30_000;

class WorkError extends Error {
  name = "WorkError";
}

/** The clock and the event loop of one case. Like Node's, the loop runs the timers that are due, and then the I/O. */
class World {
  nowMs = 0;
  timers = new Set();
  io = new Set();
  /** For each name, the connection of its latest request for the lease. */
  acquireConnections = new Map();
  /** Each connection that the client has sent a request on and has not closed, with the name in that request. */
  openConnections = new Map();

  constructor(testCase) {
    this.case = testCase;
    this.names = Array.from({ length: testCase.blocks }, (_, number) => `k${number}`);
    this.decisions = Object.fromEntries(this.names.map((name) => [name, []]));
    this.pauses = byTime(testCase.pauses);
  }

  note(name, decision) {
    this.decisions[name].push([this.nowMs / 1000, decision]);
  }

  /** Returns a function that cancels the event. */
  schedule(phase, afterMs, action) {
    const event = { atMs: this.nowMs + afterMs, action };
    phase.add(event);
    return () => phase.delete(event);
  }

  wait(ms, signal) {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const onAbort = () => {
        cancel();
        reject(signal.reason);
      };
      const cancel = this.schedule(this.timers, Math.max(ms, 1), () => {
        signal?.removeEventListener("abort", onAbort);
        resolve();
      });
      signal?.addEventListener("abort", onAbort);
    });
  }

  async runUntilIdle() {
    await runMicrotasks();
    while (this.timers.size + this.io.size > 0 && this.nowMs < END_OF_TIME_MS) {
      this.advance();
      await this.runPhase(this.timers);
      await this.runPhase(this.io);
    }
  }

  /** Goes to the next event. A pause that begins on the way is taken whole. */
  advance() {
    const nextMs = Math.min(...[...this.timers, ...this.io].map((event) => event.atMs));
    if (this.pauses.length > 0 && this.pauses[0].fromMs <= Math.max(nextMs, this.nowMs)) {
      const pause = this.pauses.shift();
      this.nowMs = Math.max(this.nowMs, pause.fromMs) + pause.value * 1000;
    } else {
      this.nowMs = Math.max(this.nowMs, nextMs);
    }
  }

  async runPhase(phase) {
    const due = [...phase].filter((event) => event.atMs <= this.nowMs);
    for (const event of due.sort((one, other) => one.atMs - other.atMs)) {
      if (phase.delete(event)) {
        event.action();
        await runMicrotasks();
      }
    }
  }
}

function byTime(values) {
  const entries = Object.entries(values).map(([from, value]) => ({ fromMs: from * 1000, value }));
  return entries.sort((one, other) => one.fromMs - other.fromMs);
}

/** What the client uses of a socket or a pipe. */
class Stream extends EventEmitter {
  setEncoding = () => this;
  unref = () => this;
}

/** As with a real socket, sending the request, reading the answer and reading its end take a turn of the loop each. */
class Connection extends Stream {
  #openedAtMs = world.nowMs;
  #cancel = () => {};

  write(request) {
    const [name] = request.match(/k\d+/);
    world.openConnections.set(this, name);
    this.#later(0, () => this.#serve(name, request));
  }

  end() {}

  destroy(error) {
    world.openConnections.delete(this);
    this.#cancel();
    if (error) this.emit("error", error);
  }

  #later(ms, action) {
    this.#cancel = world.schedule(world.io, ms, action);
  }

  #serve(name, request) {
    if (world.nowMs - this.#openedAtMs > HEADER_TIMEOUT_MS) {
      this.destroy(new Error("write EPIPE"));
      return;
    }

    let kind = "acquire";
    if (request.includes("/renew")) kind = "renew";
    if (request.startsWith("DELETE")) kind = "release";
    if (kind === "acquire") {
      if (world.openConnections.has(world.acquireConnections.get(name))) world.note(name, "kept earlier grant");
      world.acquireConnections.set(name, this);
    }
    world.note(name, request.includes("failed=true") ? "release failed" : kind);

    const answer = answerTo(kind);
    this.#later(answer.after * 1000, () => {
      this.#later(0, () => this.emit("end"));
      this.emit("data", answer.text.replace("ID", name));
    });
  }
}

/** The thread through which the client renews while its event loop stands still. */
class BlockingThread extends Stream {
  postMessage({ request, port }) {
    const [name] = request.match(/k\d+/);
    world.note(name, "renew");
    const answer = answerTo("renew");
    Atomics.wait = (_array, _index, _value, timeoutMs) => {
      const afterMs = answer.after * 1000;
      world.nowMs += Math.min(afterMs, timeoutMs);
      if (afterMs <= timeoutMs) port.postMessage(answer.text);
    };
  }
}

function answerTo(kind) {
  return byTime(world.case[kind]).findLast(({ fromMs }) => fromMs <= world.nowMs).value;
}

function spawnSidecar() {
  const child = Object.assign(new Stream(), { stdin: new Stream(), stdout: new Stream(), stderr: new Stream() });
  queueMicrotask(() => child.stdout.emit("data", '{"socket": "fake"}\n'));
  return child;
}

async function work(name, lease) {
  for (const step of world.case.work.split(", ")) {
    const [verb, argument] = step.split(" ");
    if (verb === "sleep") {
      if (!(await lease.sleep(argument * 1000))) return world.note(name, "told to stop");
    } else if (verb === "ensure") {
      lease.ensure(argument * 1000);
    } else if (verb === "check") {
      try {
        lease.ensure();
      } catch (error) {
        if (error.name !== "Lost") throw error;
      }
    } else if (verb === "idle") {
      await world.wait(argument * 1000);
    } else if (verb === "block") {
      world.nowMs += argument * 1000;
    } else if (verb === "await") {
      await world.wait(Infinity, lease[argument]).catch(() => world.note(name, argument));
    } else if (verb === "watch") {
      lease.lost.throwIfAborted();
    } else if (verb === "step") {
      world.note(name, "step");
    } else if (verb === "abort") {
      lease.stopping.throwIfAborted();
    } else {
      throw verb === "throw" ? new WorkError() : new Error(`there is no step ${verb}`);
    }
  }
}

async function call({ Elector }, name) {
  const testCase = world.case;
  const elector = testCase.is_auto_started ? new Elector() : new Elector("unix:fake");
  const times = Object.entries(testCase.options).map(([option, seconds]) => [`${option}Ms`, seconds * 1000]);
  const options = Object.fromEntries(times);
  await world.wait(world.names.indexOf(name) * testCase.stagger * 1000);
  try {
    if (testCase.call === "lead") {
      const onError = () => world.note(name, "reported");
      const leader = elector.lead(name, { ...options, onError }, (term) => work(name, term));
      await world.wait(testCase.stop_at * 1000);
      await leader.stop();
    } else {
      const method = testCase.call === "lock" ? "withLock" : "withTerm";
      await elector[method](name, options, (lease) => work(name, lease));
    }
    world.note(name, "done");
  } catch (error) {
    world.note(name, error instanceof TypeError ? "refused" : error.name);
  }
}

// The client keeps the clocks and timers that it finds when it is loaded.
let world;
process.uptime = () => world.nowMs / 1000;
vm.runInNewContext = () => () => world.nowMs;
scheduler.wait = (ms, options) => world.wait(ms, options?.signal);
net.connect = () => new Connection();
childProcess.spawn = spawnSidecar;
workerThreads.Worker = BlockingThread;
console.warn = (text) => {
  if (world.case.notes_losses && text.includes(" is lost: ")) world.note(world.names[0], "logged loss");
};
syncBuiltinESMExports();

const decisions = [];
for (const testCase of await json(process.stdin)) {
  world = new World(testCase);
  // Each case gets its own copy of the client, which remembers when a sidecar was slow.
  const client = await import(`../../node/dynamo-elector.mjs?${decisions.length}`);
  for (const name of world.names) void call(client, name);
  await world.runUntilIdle();
  for (const name of world.openConnections.values()) world.note(name, "leaked connection");
  decisions.push(world.decisions);
}
console.log(JSON.stringify(decisions));
