// Locks and leadership on DynamoDB. It needs Node.js 20 and the program `dynamo-elector`. All times are milliseconds.
//
//     const elector = new Elector(); // starts a sidecar of its own; new Elector("unix:/run/elector.sock") uses a shared one
//     await elector.withLock("customer/7", { waitMs: 5000 }, async (lock) => {
//       lock.ensure(1000);
//       await charge(7, lock.fencingToken);
//     });
//
// This is one file, so that it can be copied into a project. Its parts: errors, the way to a sidecar, the elector, a lease.
//
// Licensed under Apache-2.0 or MIT, at your option.

import { spawn } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import net from "node:net";
import path from "node:path";
import { clearTimeout, setTimeout } from "node:timers";
import { setTimeout as delay } from "node:timers/promises";

/** A request was refused. Unless this is one of the errors below, asking again does not help. */
export class ElectorError extends Error {}

/** The time to wait is over. */
export class Busy extends ElectorError {
  /** @type {string | null} The sidecar that holds the lease, if one does. */
  holder = null;
}

/** The sidecar or the table did not serve the request. It may later. */
export class Unavailable extends ElectorError {}

/** The lease is over, or too little of it is left. Another process may hold it. */
export class Lost extends ElectorError {}

/**
 * @typedef {object} Options
 * @property {number} [waitMs] How long to wait: 0 by default, and `Infinity` for ever.
 * @property {number} [ttlMs] How soon the lease is free if this process stands still: 10,000 by default.
 * @property {number} [watchdogMs] Gives the lease up when your code has called neither `ensure` nor `sleep` for so long.
 * @property {AbortSignal} [signal] Ends the wait.
 */
/**
 * @typedef {object} ElectorOptions
 * @property {string} [tokenFile] The file with the API token of the sidecar at the address.
 * @property {string} [embedded] For an own sidecar: a file to use instead of DynamoDB.
 * @property {number} [settleMs] How long after the end of this process its leases are released. For an own sidecar it is 0
 *   by default. A shared sidecar waits for `ttlMs` unless this is given.
 */
/** @typedef {{ id: string, name: string, slot: number | null, fencing_token: number | null, valid_for_ms: number }} Granted */
/** @typedef {(method: string, path: string, timeoutMs: number, signal?: AbortSignal) => Promise<any>} Send */

/**
 * Returns a function that tells the time since now. A lease runs on while the machine is suspended, which only the wall
 * clock counts here. But the wall clock can be set back, so the clock that has advanced more decides.
 */
function stopwatch() {
  const [steady, wall] = [performance.now(), Date.now()];
  return () => Math.max(performance.now() - steady, Date.now() - wall);
}

/** Waits, and returns false if the signal has ended that. */
const pause = (/** @type {number} */ ms, /** @type {AbortSignal | undefined} */ signal) =>
  delay(Math.min(ms, 2 ** 31 - 1), true, { signal }).catch(() => false);

/** A misspelt option would silently get its default. @param {unknown} options @param {string[]} known */
function checkOptions(options, known) {
  if (typeof options !== "object" || options === null) throw new TypeError("the options are missing: pass at least {}");
  for (const [name, value] of Object.entries(options)) {
    if (!known.includes(name)) throw new TypeError(`there is no option ${name}, only ${known.join(", ")}`);
    if (name.endsWith("Ms") && Number.isNaN(Number(value ?? 0))) throw new TypeError(`${name} is not a number`);
  }
}

/** One object of options may serve all methods. @param {unknown} name @param {unknown} options @param {unknown} work */
function checkCall(name, options, work) {
  if (name === undefined || name === null) throw new TypeError("the name is missing");
  checkOptions(options, ["waitMs", "ttlMs", "watchdogMs", "signal", "slots", "onError"]);
  if (typeof work !== "function") throw new TypeError("the work is not a function");
}

/** How long to wait for an answer that is overdue: after a cancellation, or after this process has stood still. */
const LAST_CALL_MS = 1000;

/** Tells of an error that no caller would get. @param {string} text */
const warn = (text) => console.warn(`dynamo-elector: ${text}`);

/**
 * One request, on a connection of its own.
 * @param {net.NetConnectOpts} peer @param {string} head @param {number} timeoutMs
 * @param {AbortSignal} [signal] Closes only the sending half, because a grant may be on its way.
 * @returns {Promise<[number, any]>} The status and the body.
 */
async function exchange(peer, head, timeoutMs, signal) {
  const connection = net.connect(peer);
  const giveUp = () => connection.destroy(new Error("timed out"));
  let timer = setTimeout(giveUp, timeoutMs);
  const hangUp = () => {
    connection.end();
    clearTimeout(timer);
    timer = setTimeout(giveUp, LAST_CALL_MS);
  };
  try {
    /** @type {string} */
    const response = await new Promise((resolve, reject) => {
      let text = "";
      connection.setEncoding("utf8").on("data", (chunk) => (text += chunk));
      connection.on("end", () => resolve(text)).on("error", reject);
      connection.write(head);
      signal?.addEventListener("abort", hangUp);
    });
    if (!response) throw new Error("it has closed the connection");
    const status = Number(response.slice(9, 12));
    return [status, status === 204 ? {} : JSON.parse(response.slice(response.indexOf("\r\n\r\n")))];
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", hangUp);
    connection.destroy();
  }
}

/** Where requests go. */
class Sidecar {
  label = "the own sidecar";
  /** @type {ElectorError | undefined} Why it serves no more. */
  failure;
  /** The leases and waits that need it. */
  users = 0;

  /** @returns {net.NetConnectOpts} */
  peer() {
    throw new Error("a subclass knows it");
  }

  headers() {
    return "";
  }

  /** @param {AbortSignal} [_signal] Ends the wait. */
  async ready(_signal) {}

  /** @type {Send} */
  send = async (method, target, timeoutMs, signal) => {
    /** @type {[number, any]} */
    let [status, body] = [0, {}];
    try {
      const head = `${method} ${target} HTTP/1.0\r\nHost: localhost\r\n${this.headers()}\r\n`;
      [status, body] = await exchange(this.peer(), head, timeoutMs, signal);
    } catch (cause) {
      if (this.failure && target.endsWith("/renew")) throw new Lost(this.failure.message, { cause });
      throw new Unavailable(`no answer from ${this.label}: ${cause}`, { cause });
    }
    if (status < 300) return body;
    if (status === 409) throw Object.assign(new Busy(body.error), { holder: body.holder });
    throw new (status === 410 ? Lost : status === 429 || status === 503 ? Unavailable : ElectorError)(body.error);
  };
}

/** Once a file was found, `chdir` does not change which one is meant. @param {string} file */
function pinned(file, longest = Infinity) {
  if (typeof file !== "string" || path.isAbsolute(file) || !existsSync(file)) return file;
  const absolute = `${process.cwd()}/${file}`;
  return Buffer.byteLength(absolute) <= longest ? absolute : file;
}

/** A sidecar that somebody else has started. */
class Shared extends Sidecar {
  #socketPath;
  #host;
  #port;
  #tokenFile;

  /** @param {string} address @param {string} [tokenFile] */
  constructor(address, tokenFile) {
    super();
    const [, socketPath] = /^unix:(.+)$/s.exec(address) ?? [];
    const [, host, port] = /^(?:http:\/\/)?\[?([^/]+?)\]?:(\d+)\/?$/.exec(address) ?? [];
    if (!socketPath && !port) throw new TypeError(`the address ${address} is neither unix:PATH nor HOST:PORT`);
    this.label = `the sidecar at ${address}`;
    this.#socketPath = socketPath;
    this.#host = host;
    this.#port = Number(port);
    this.#tokenFile = tokenFile && pinned(tokenFile);
    this.peer();
  }

  peer() {
    this.#socketPath &&= pinned(this.#socketPath, 103); // what fits into the address of a socket
    return this.#socketPath ? { path: this.#socketPath } : { host: this.#host, port: this.#port };
  }

  headers() {
    this.#tokenFile &&= pinned(this.#tokenFile);
    return this.#tokenFile ? `Authorization: Bearer ${readFileSync(this.#tokenFile, "utf8").trim()}\r\n` : "";
  }
}

/** The one that was installed with this package. Else the one on PATH. */
function program() {
  try {
    return createRequire(import.meta.url).resolve(`dynamo-elector-${process.platform}-${process.arch}/dynamo-elector`);
  } catch {
    return "dynamo-elector";
  }
}

/** How long the own sidecar may take to start. It gives up on credentials after a minute. */
const START_MS = 90_000;
/** So many sidecars stay without a user when another one starts. A test suite may use a new file for each test. */
const IDLE_CHILDREN = 3;

/** A sidecar of this process. It does not keep the event loop alive. */
class Child extends Sidecar {
  /** @type {Map<string, Child>} By their settings. All electors with the same settings share one. */
  static #all = new Map();
  #process;
  #socket = "";
  #lastError = "";

  /** @param {Record<string, string>} variables */
  static for(variables) {
    const key = JSON.stringify(Object.entries(variables).sort());
    const running = Child.#all.get(key);
    if (running && !running.failure) return running;
    const idle = [...Child.#all].filter(([other, child]) => other !== key && !child.users);
    for (const [other, child] of idle.slice(0, -IDLE_CHILDREN)) {
      Child.#all.delete(other);
      child.#process.stdin?.destroy();
    }
    const child = new Child(variables);
    Child.#all.set(key, child);
    return child;
  }

  /** @param {Record<string, string>} variables */
  constructor(variables) {
    super();
    const words = ["serve", "--for-clients", "*", "--for-process", String(process.pid), "--log-format", "json"];
    const env = { ...Object.fromEntries(Object.entries(process.env).filter(([name]) => !isSetting(name))), ...variables };
    // In a session of its own, it gets no signal that is meant for the application's process group.
    const child = (this.#process = spawn(program(), words, { env, detached: true }));
    child.on("error", (cause) => {
      const advice = "install dynamo-elector, or give the address of a sidecar";
      this.failure ??= new ElectorError(`can't start ${this.label}: ${cause.message}: ${advice}`, { cause });
    });
    child.on("close", (code, signal) => {
      const isRefusal = !this.#socket && !signal;
      const why = (isRefusal && this.#lastError) || signal || `exit code ${code}`;
      this.failure ??= new (isRefusal ? ElectorError : Unavailable)(`${this.label} has ended: ${why}`);
    });
    child.unref();
    for (const pipe of [child.stdin, child.stdout, child.stderr]) {
      let rest = "";
      // Without file descriptors there are no pipes. An error of a pipe is followed by the end of the process.
      /** @type {net.Socket | undefined} */ (pipe)?.unref().setEncoding("utf8").on("error", () => {}).on("data", (chunk) => {
        const lines = (rest + chunk).split("\n");
        rest = lines.pop() ?? "";
        lines.forEach((line) => this.#read(line));
      });
    }
  }

  peer() {
    if (this.failure) throw this.failure;
    return { path: this.#socket };
  }

  /** @param {AbortSignal} [signal] */
  async ready(signal) {
    // It polls, because a listener for each of many waiters would cause a warning.
    for (const waited = stopwatch(); !this.#socket && !this.failure && !signal?.aborted; ) {
      if (waited() > START_MS) throw new Unavailable(`${this.label} has not started in ${START_MS / 1000} s`);
      await delay(Math.max(waited() / 20, 1));
    }
    if (this.failure) throw this.failure;
  }

  /** @param {string} line */
  #read(line) {
    let fields = { level: "ERROR", message: line, socket: "", timestamp: "", target: "" };
    try {
      fields = { ...fields, ...JSON.parse(line) };
    } catch {
      // The line is the message.
    }
    const { level, message, socket, timestamp: _timestamp, target: _target, ...details } = fields;
    const text = [message, ...Object.entries(details).map(([name, value]) => `${name}=${value}`)].join(" ");
    if (socket && !this.#socket) {
      this.#socket = socket;
    } else if (level === "ERROR" && !this.#socket) {
      this.#lastError = `${this.#lastError} ${text}`.trim(); // The first call throws it.
    } else if (level !== "INFO") {
      warn(`sidecar: ${text}`);
    }
  }
}

/** Whether a variable says which table is meant. @param {string} name */
const isSetting = (name) => /^(DYNAMO_ELECTOR_|AWS_ENDPOINT_URL|AWS_(REGION|DEFAULT_REGION|PROFILE)$)/.test(name);

/** @param {string} [embedded] */
function readVariables(embedded) {
  const variables = /** @type {Record<string, string>} */ (
    Object.fromEntries(Object.entries(process.env).filter(([name]) => isSetting(name)))
  );
  for (const name of embedded ? ["JSON", "REGION", "PROFILE", "ENDPOINT_URL"] : ["JSON"]) {
    delete variables[`DYNAMO_ELECTOR_${name}`];
  }
  const file = embedded ?? variables.DYNAMO_ELECTOR_EMBEDDED;
  return file ? { ...variables, DYNAMO_ELECTOR_EMBEDDED: path.resolve(file) } : variables;
}

/** Takes locks and wins elections, through a sidecar. */
export class Elector {
  /** @type {() => Sidecar} */
  #sidecar;
  #settleMs;

  /**
   * Uses the sidecar at `unix:PATH`, or at `HOST:PORT` with the file of its API token. Without an address, it starts its
   * own when it first needs one. That reads the variables of the command line.
   * @param {string | ElectorOptions} [address] @param {ElectorOptions} [options]
   */
  constructor(address, options = {}) {
    if (address !== null && typeof address === "object" && !(address instanceof URL)) {
      [address, options] = [undefined, address];
    }
    checkOptions(options, ["tokenFile", "embedded", "settleMs"]);
    const { tokenFile, embedded, settleMs } = options;
    if (address === undefined) {
      if (tokenFile !== undefined) throw new TypeError("tokenFile needs the address of a sidecar");
      const file = embedded === undefined ? undefined : path.resolve(embedded);
      /** @type {Record<string, string> | undefined} Read once, so that the successor of a dead sidecar uses the same table. */
      let variables;
      this.#sidecar = () => Child.for((variables ??= readVariables(file)));
    } else {
      if (embedded !== undefined) throw new TypeError("embedded is for an own sidecar: leave out the address");
      const shared = new Shared(String(address), tokenFile);
      this.#sidecar = () => shared;
    }
    this.#settleMs = address === undefined ? (settleMs ?? 0) : settleMs;
  }

  /**
   * Runs `work` under the lock, or under any one of `slots` locks, and releases it. Throws `Lost` if the lock has not
   * lasted until the end of the work, so that no success is reported.
   * @template T
   * @param {string} name @param {Options & { slots?: number }} options @param {(lock: Lease) => T | Promise<T>} work
   * @returns {Promise<T>}
   */
  async withLock(name, options, work) {
    checkCall(name, options, work);
    return this.#take("locks", { name, slots: options.slots }, options, work);
  }

  /**
   * Runs `work` for one term of an election. Unlike a lock, a term ends when an operator hands it off.
   * @template T
   * @param {string} name @param {Options} options @param {(term: Lease) => T | Promise<T>} work
   * @returns {Promise<T>}
   */
  async withTerm(name, options, work) {
    checkCall(name, options, work);
    return this.#take("terms", { name }, options, work);
  }

  /**
   * Runs `work` whenever this process leads. `work` should return when `sleep` returns false. `stop` tells it to, and
   * waits for the release.
   * @param {string} name
   * @param {Pick<Options, "ttlMs" | "watchdogMs"> & { onError?: (error: unknown) => void }} options
   * @param {(term: Lease) => unknown} work
   */
  lead(name, options, work) {
    checkCall(name, options, work);
    const { onError = (error) => console.error(`leading ${name}:`, error) } = options;
    /** A faulty handler must not end the campaigns. @param {unknown} error */
    const report = (error) => void (async () => onError(error))().catch((cause) => warn(`onError has failed: ${cause}`));
    const stopped = new AbortController();
    const campaign = async () => {
      let reported = "";
      while (!stopped.signal.aborted) {
        try {
          const won = await this.#ask("terms", { name }, { ...options, waitMs: 30_000, signal: stopped.signal });
          reported = "";
          await won.lease.run(work, stopped.signal).catch(report).finally(won.done);
        } catch (error) {
          if (error instanceof Busy || stopped.signal.aborted) continue;
          if (reported !== String(error)) report(error);
          reported = String(error);
          await pause(1000, stopped.signal);
        }
      }
    };
    const done = campaign();
    return {
      async stop() {
        stopped.abort();
        await done;
      },
    };
  }

  /**
   * @template T
   * @param {string} kind @param {{ name: string, slots?: number }} what @param {Options} options
   * @param {(lease: Lease) => T | Promise<T>} work
   */
  async #take(kind, what, { waitMs = 0, ...options }, work) {
    const waited = stopwatch();
    for (;;) {
      let won;
      try {
        won = await this.#ask(kind, what, { ...options, waitMs: Math.min(Math.max(waitMs - waited(), 0), 3_600_000) });
      } catch (error) {
        options.signal?.throwIfAborted();
        if (!(error instanceof Busy || error instanceof Unavailable) || waited() >= waitMs - 10) throw error;
        await pause(Math.min(100 + 400 * Math.random(), waitMs - waited()), options.signal);
        continue;
      }
      return won.lease.run(work).finally(won.done);
    }
  }

  /**
   * A grant that crosses the signal is given back before this throws.
   * @param {string} kind @param {{ name: string, slots?: number }} what @param {Options} options
   */
  async #ask(kind, { name, slots }, { waitMs = 0, ttlMs = 10_000, watchdogMs = Infinity, signal }) {
    const query = new URLSearchParams({ name, wait: `${Math.round(waitMs)}ms`, ttl: `${Math.round(ttlMs)}ms` });
    if (slots !== undefined) query.set("slots", String(slots));
    if (this.#settleMs !== undefined) query.set("settle", `${Math.round(this.#settleMs)}ms`);
    signal?.throwIfAborted();
    const sidecar = this.#sidecar();
    const done = () => void sidecar.users--;
    sidecar.users++;
    try {
      await sidecar.ready(signal);
      signal?.throwIfAborted();
      const sinceAsked = stopwatch();
      const granted = await sidecar.send("POST", `/v1/${kind}?${query}`, waitMs + 15_000, signal);
      return { lease: await new Lease(sidecar.send, granted, sinceAsked, watchdogMs).begin(signal), done };
    } catch (error) {
      done();
      throw error;
    }
  }
}

/** A lock or a term. It is renewed while the event loop runs, until it is released or lost. */
export class Lease {
  #send;
  #path;
  #watchdogMs;
  #left;
  /** With less time than this left, the work is told to stop. While all is well, much more is always left. */
  #marginMs;
  /** Why the latest renewal has brought too little time. */
  #trouble = "";
  /** Why the lease is over. */
  #cause = "";
  #aliveAt = performance.now();
  #needsRenewal;
  #hasRun = false;
  /** The work has one of the signals, so they must fire without waiting for an answer. */
  #isWatched = false;
  #lost = new AbortController();
  #stopping = new AbortController();

  /** @param {Send} send @param {Granted} granted @param {() => number} sinceAsked @param {number} watchdogMs */
  constructor(send, granted, sinceAsked, watchdogMs) {
    this.name = granted.name;
    this.slot = granted.slot;
    /** Larger than that of each earlier holder. Let your database refuse writes with a smaller one. */
    this.fencingToken = granted.fencing_token;
    this.#send = send;
    this.#path = `/v1/leases/${granted.id}`;
    this.#watchdogMs = watchdogMs;
    this.#left = () => granted.valid_for_ms - sinceAsked();
    this.#marginMs = Math.min(granted.valid_for_ms / 5, 2000);
    // The promise counts from before the wait, so little of it may be left.
    this.#needsRenewal = sinceAsked() > granted.valid_for_ms / 10;
  }

  // These two read the clock, because a timer may be late. A copy, as for another thread, does not have them.

  /** Aborted when the work should end: at a handoff, when the sidecar stops, and when the lease is about to be lost. */
  get stopping() {
    this.#watch();
    return this.#stopping.signal;
  }

  /** Aborted when the lease is over. Pass it to `fetch` and the like. */
  get lost() {
    this.#watch();
    return this.#lost.signal;
  }

  /** For how long nobody else can hold the lease, whatever happens. 0 if it is lost. */
  remainingMs() {
    const left = this.#left();
    // Work that has seen a loss may have stopped halfway. So the lease stays lost, even if the sidecar has it.
    if (!(left > 0)) this.#end(this.#trouble || "it was not renewed in time");
    return this.#lost.signal.aborted ? 0 : left;
  }

  /** Throws `Lost` unless more than this time is left. Call it before each step that has an effect. */
  ensure(ms = 0) {
    const left = this.remainingMs();
    this.#aliveAt = performance.now();
    if (!left) throw new Lost(`${this.name} is lost: ${this.#cause}`);
    if (!(left > ms)) throw new Lost(`${this.name} is certain for only ${Math.floor(left)} ms, not for ${ms} ms`);
  }

  /** Waits. Returns false as soon as the work should end. @param {number} ms */
  async sleep(ms) {
    this.#aliveAt = performance.now() + (Number(ms) || 0);
    await pause(ms, this.#stopping.signal);
    await this.#confirm();
    return this.remainingMs() > 0 && !this.#stopping.signal.aborted;
  }

  /** Only `Elector` calls it. @param {AbortSignal} [signal] */
  async begin(signal) {
    try {
      if (this.#needsRenewal && !signal?.aborted) await this.#askForPromise(5000);
      this.#needsRenewal = false;
      signal?.throwIfAborted();
    } catch (cause) {
      await this.#release(false);
      throw new Unavailable(`${this.name} was lost as it was handed out: ${cause}`, { cause });
    }
    return this;
  }

  /**
   * Only `Elector` calls it.
   * @template T
   * @param {(lease: Lease) => T | Promise<T>} work @param {AbortSignal} [stopped]
   */
  async run(work, stopped) {
    // The end of the work releases the lease, so further work would run without it.
    if (this.#hasRun) throw new Lost(`this lease of ${this.name} was used already: ask the elector for another one`);
    this.#hasRun = true;
    const stop = () => this.#stopping.abort();
    stopped?.addEventListener("abort", stop);
    if (stopped?.aborted) stop();
    this.#keep().catch((error) => this.#end(String(error)));
    let failed = false;
    try {
      await this.#confirm();
      this.ensure();
      const result = await work(this);
      await this.#confirm();
      if (!this.remainingMs()) throw new Lost(`${this.name} was lost before the work under it had ended: ${this.#cause}`);
      return result;
    } catch (error) {
      failed = !(error instanceof Lost) && !this.#stopping.signal.aborted;
      throw error;
    } finally {
      stopped?.removeEventListener("abort", stop);
      await this.#release(failed);
    }
  }

  #watch() {
    this.#isWatched = true;
    this.remainingMs();
  }

  /** @param {string} cause */
  #end(cause) {
    if (this.#lost.signal.aborted) return;
    this.#cause = cause;
    this.#lost.abort(new Lost(`${this.name} is lost: ${cause}`));
    this.#stopping.abort(this.#lost.signal.reason);
  }

  /** @param {boolean} failed */
  async #release(failed) {
    this.#end("it was released");
    await this.#send("DELETE", this.#path + (failed ? "?failed=true" : ""), 5000).catch((error) =>
      warn(`${this.name} is not released, so others wait until it has run out: ${error.message}`),
    );
  }

  /** After this process has stood still for longer than its promise, the sidecar may have kept the lease. */
  async #confirm() {
    while (!this.#lost.signal.aborted && !(this.#left() > 0)) await this.#renew();
  }

  /** Returns whether the sidecar wants the work to stop. @param {number} timeoutMs */
  async #askForPromise(timeoutMs) {
    const sinceAsked = stopwatch();
    const answer = await this.#send("POST", `${this.#path}/renew`, timeoutMs);
    const left = () => answer.valid_for_ms - sinceAsked();
    if (left() > this.#left()) this.#left = left;
    this.#marginMs = Math.max(this.#marginMs, Math.min(answer.valid_for_ms / 5, 2000));
    if (answer.stop) this.#stopping.abort();
    return Boolean(answer.stop);
  }

  async #renew() {
    const [sinceAsked, left] = [stopwatch(), this.#left()];
    // The first attempt that fails must leave the work its margin to finish.
    const timeoutMs = left > 1.5 * this.#marginMs ? left - this.#marginMs : left > 0 ? left : LAST_CALL_MS;
    try {
      const wasTold = await this.#askForPromise(timeoutMs);
      const trouble = wasTold ? "its time to stop is over" : "the sidecar can't renew it in the table";
      this.#trouble = this.#left() <= this.#marginMs ? trouble : "";
    } catch (error) {
      const { message } = /** @type {Error} */ (error);
      if (error instanceof Lost) return this.#end(this.#trouble || message);
      // The first trouble is the cause. The last attempts may only lack the time for an answer.
      this.#trouble ||= message;
    }
    // If the silence was ours, the next attempt decides.
    const hasStoodStill = sinceAsked() > timeoutMs + 500;
    if (!hasStoodStill && this.remainingMs() <= this.#marginMs) {
      this.#stopping.abort(new Unavailable(`${this.name} is about to be lost: ${this.#trouble}`));
    }
  }

  async #keep() {
    while (await pause(Math.min(Math.max(this.#left(), 0) / 4 + 5, 2000), this.#lost.signal)) {
      if (this.#isWatched && !this.remainingMs()) return;
      // Hung work may wake up and act, so its lease is not released. It runs out.
      if (performance.now() - this.#aliveAt > this.#watchdogMs) {
        return this.#end(`the work has shown no life for ${this.#watchdogMs} ms`);
      }
      await this.#renew();
    }
  }
}
