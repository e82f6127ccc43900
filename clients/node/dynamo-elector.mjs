// Locks and leadership on DynamoDB. It needs Node.js 20 and the `dynamo-elector` binary. All times are milliseconds.
//
//     const elector = new Elector(); // auto-starts a sidecar; new Elector("unix:/run/elector.sock") uses a shared one
//     await elector.withLock("customer/7", { waitMs: 5000 }, async (lock) => {
//       lock.ensure(1000);
//       await charge(7, lock.fencingToken);
//     });
//
// This is one file, so that it can be copied into a project. Its parts: errors, argument checks, the connection to a
// sidecar, the elector, a lease.
//
// Licensed under Apache-2.0 or MIT, at your option.

import { spawn } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import modules from "node:module";
import net from "node:net";
import path from "node:path";
import { scheduler } from "node:timers/promises";
import { runInNewContext } from "node:vm";

// The names are written out because a minifier renames classes.

/** A request was refused. Unless this is one of the errors below, a setting is wrong, and retrying does not help. */
export class ElectorError extends Error {
  static {
    this.prototype.name = "ElectorError";
  }
}

/** Contention: the lease did not become free within `waitMs`. */
export class Busy extends ElectorError {
  static {
    this.prototype.name = "Busy";
  }
  /** @type {string | null} The sidecar that holds the lease, if one does. */
  holder = null;
}

/** An outage: the sidecar or the table did not serve the request. A retry may succeed. */
export class Unavailable extends ElectorError {
  static {
    this.prototype.name = "Unavailable";
  }
}

/** The lease is over, or too little of it is left. Another process may hold it. */
export class Lost extends ElectorError {
  static {
    this.prototype.name = "Lost";
  }
}

/**
 * @typedef {object} Options
 * @property {number} [waitMs] How long to wait: 0 by default, and `Infinity` for no limit.
 * @property {number} [ttlMs] How soon the lease is free if this process stops renewing: 10,000 by default. Without
 *   this and `watchdogMs`, an auto-started sidecar keeps a lock while the event loop is blocked.
 * @property {number} [watchdogMs] Gives the lease up when your code has called neither `ensure` nor `sleep` for so long.
 * @property {AbortSignal} [signal] Ends the wait.
 */
/**
 * @typedef {object} ElectorOptions
 * @property {string} [tokenFile] The file with the API token of the sidecar at the address.
 * @property {string} [embedded] For an auto-started sidecar: a file to use instead of DynamoDB.
 * @property {number} [settleMs] How long after the end of this process its leases are released. For an auto-started
 *   sidecar it is 0 by default. A shared sidecar waits for `ttlMs` unless this is given.
 */
/**
 * @typedef {object} Leader
 * @property {() => Promise<void>} stop Tells the work to stop, ends the campaign, and waits for the release. The work
 *   itself may call it, but must not await it, because it waits for the work.
 * @property {() => Promise<void>} wait Resolves when the leader has stopped. Rejects as soon as `error` is a plain
 *   `ElectorError`, which means a wrong setting. The campaign continues after that, until `stop`.
 * @property {boolean} isLeader Whether this process holds a term now.
 * @property {Error | null} error Why the latest attempt to campaign has failed. Errors of the work go only to `onError`.
 */
/** @typedef {{ id: string, name: string, slot: number | null, fencing_token: number | null, valid_for_ms: number }} Granted */
/** @typedef {(method: string, path: string, timeoutMs: number, signal?: AbortSignal) => Promise<any>} Send */

// The sidecar's time passes even while a test fakes the global clocks and timers, so the client uses none of those.
const steadyNow = () => process.uptime() * 1000;
/** @type {() => number} */
const wallNow = runInNewContext("Date.now");
const delay = scheduler.wait.bind(scheduler);

/**
 * Returns a function that tells the time since now. A lease runs on while the machine is suspended, which only the wall
 * clock counts here. But the wall clock can be set back, so the clock that has advanced more decides.
 */
function stopwatch() {
  const [steady, wall] = [steadyNow(), wallNow()];
  return () => Math.max(steadyNow() - steady, wallNow() - wall);
}

/** Waits, and returns false if the signal has ended that. */
const pause = (/** @type {number} */ ms, /** @type {AbortSignal | undefined} */ signal) =>
  delay(Math.min(ms, 2 ** 31 - 1), { signal }).then(() => true, () => false);

/** Names the type of a wrong argument. @param {unknown} value */
const typeOf = (value) => (value === null ? "null" : typeof value === "object" ? value.constructor?.name : typeof value);

/**
 * Returns the options that have a value. A misspelt option would silently get its default, so it is refused.
 * @template {object} T
 * @param {string} method @param {T} options @param {string[]} known
 * @returns {T}
 */
function checkOptions(method, options, known) {
  if (typeof options !== "object" || options === null) {
    throw new TypeError(`the options of ${method} must be an object, not ${typeOf(options)}: pass at least {}`);
  }
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown !== undefined) throw new TypeError(`${method} has no option ${unknown}, only ${known.join(", ")}`);
  /** @type {[string, unknown][]} */
  const values = known.map((name) => [name, Reflect.get(options, name)]);
  const given = values.filter(([, value]) => value !== undefined && value !== null);
  for (const [name, value] of given) {
    // A time from an environment variable is a string.
    const isNumber = ["number", "string"].includes(typeof value) && !Number.isNaN(Number(value));
    if (name.endsWith("Ms") && !isNumber) {
      throw new TypeError(`${name} must be a number of milliseconds, not ${Number.isNaN(value) ? value : typeOf(value)}`);
    }
  }
  return /** @type {T} */ (Object.fromEntries(given));
}

/** Numbers and ids such as an ObjectId are names too, because they have a text of their own. @param {unknown} name */
function checkName(name) {
  const single = Array.isArray(name) && name.length === 1 ? name[0] : name; // as redlock takes it
  const isObject = typeof single === "object" && single !== null;
  const isList = isObject && Symbol.iterator in single && (Array.isArray(single) || !hasText(single));
  if (isList || !(isObject ? hasText(single) : ["string", "number", "bigint"].includes(typeof single))) {
    const advice = isList ? ". For several locks, nest one block per name, always in the same order" : "";
    throw new TypeError(`the name must be one string, not ${typeOf(single)}${advice}`);
  }
}

/** @param {object} value */
const hasText = (value) => typeof value.toString === "function" && !String(value).startsWith("[object ");

/**
 * Refuses wrong arguments before anything is held, and returns the options that have a value.
 * @template {Options & { slots?: number, onError?: unknown }} T
 * @param {"withLock" | "withTerm" | "lead"} method @param {unknown} name @param {T} options @param {unknown} work
 */
function checkCall(method, name, options, work) {
  checkName(name);
  // One object of options may serve all methods, so an option of another method is refused only where it would mislead.
  const given = checkOptions(method, options, ["waitMs", "ttlMs", "watchdogMs", "signal", "slots", "onError"]);
  const { slots = 1, watchdogMs = Infinity, signal, onError } = given;
  if (method !== "withLock" && Number(slots) !== 1) {
    throw new TypeError(`${method} has no option slots, because an election has one leader: use withLock for a semaphore`);
  }
  if (watchdogMs <= 0) throw new TypeError("watchdogMs must be more than 0: leave it out for no watchdog");
  if (signal !== undefined && typeof signal.throwIfAborted !== "function") {
    throw new TypeError(`signal must be an AbortSignal, not ${typeOf(signal)}`);
  }
  if (onError !== undefined && typeof onError !== "function") {
    throw new TypeError(`onError must be a function, not ${typeOf(onError)}`);
  }
  if (typeof work !== "function") throw new TypeError(`the work must be a function, not ${typeOf(work)}`);
  if (Object.prototype.toString.call(work).endsWith("GeneratorFunction]")) {
    throw new TypeError("the work must not be a generator, because its body would run after the release");
  }
  if (method === "lead" && "waitMs" in given) warnOnce("lead ignores waitMs: it campaigns until stop() or its signal");
  if (method !== "lead" && onError) warnOnce(`${method} ignores onError: its promise rejects with the error`);
  return given;
}

/** How long to wait for an answer that is overdue: after a cancellation, or after this process has stood still. */
const LAST_CALL_MS = 1000;

/** Logs what no caller might otherwise learn. @param {string} text */
const warn = (text) => console.warn(`dynamo-elector: ${text}`);

/** @type {Set<string>} */
const warned = new Set();

/** For a mistake in code that may run per request. @param {string} text */
function warnOnce(text) {
  if (!warned.has(text)) warn(text);
  warned.add(text);
}

/**
 * While the connection that has brought a lock stays open and this process is not suspended, the auto-started sidecar
 * renews that lock itself. So a blocked event loop admits no second holder.
 */
class Tether {
  /** @type {net.Socket | undefined} */
  connection;
}

/** The sidecar has had its time for a response. */
class TimedOut extends Error {}

/**
 * Waits for the timeout of a request, and returns false if the signal has ended that. One timer would not do, because
 * after a blocked event loop it would fire before the request is even sent.
 * @param {number} timeoutMs @param {AbortSignal} signal
 */
async function waitForSidecar(timeoutMs, signal) {
  const elapsed = stopwatch();
  // The event loop does its I/O between two timers, so it sends the request between these two.
  if (!(await pause(1, signal))) return false;
  if (!(await pause(1, signal))) return false;

  const readingMs = Math.min(timeoutMs / 2, 200);
  const answeringMs = Math.max(timeoutMs - readingMs - elapsed(), Math.min(timeoutMs / 2, 500));
  if (!(await pause(answeringMs, signal))) return false;
  return pause(readingMs, signal);
}

/**
 * One request, on a connection of its own.
 * @param {net.NetConnectOpts} peer @param {string} head @param {number} timeoutMs
 * @param {AbortSignal} [signal] Closes only the sending half, because a grant may be on its way.
 * @param {Tether} [tether] Gets the connection, still open, if the response is a grant.
 * @returns {Promise<[number, any]>} The status and the body.
 */
async function exchange(peer, head, timeoutMs, signal, tether) {
  const connection = net.connect({ ...peer, allowHalfOpen: tether !== undefined });
  const finished = new AbortController();
  let text = "";
  const giveUpIn = async (/** @type {number} */ ms) => {
    if (await waitForSidecar(ms, finished.signal)) connection.destroy(new TimedOut("timed out"));
  };
  const hangUp = () => {
    connection.end();
    void giveUpIn(LAST_CALL_MS);
  };
  void giveUpIn(timeoutMs);
  try {
    /** @type {string} */
    const response = await new Promise((resolve, reject) => {
      connection.setEncoding("utf8").on("data", (chunk) => (text += chunk));
      connection.on("end", () => resolve(text));
      // A busy event loop may have read the response, but not yet the end of the stream.
      connection.on("error", (error) => (error instanceof TimedOut && text ? resolve(text) : reject(error)));
      connection.write(head);
      signal?.addEventListener("abort", hangUp);
    });
    if (!response) throw new Error("it has closed the connection");
    const status = Number(response.slice(9, 12));
    if (tether && status === 201) tether.connection = connection.unref();
    return [status, status === 204 ? {} : JSON.parse(response.slice(response.indexOf("\r\n\r\n")))];
  } finally {
    finished.abort(null);
    signal?.removeEventListener("abort", hangUp);
    if (tether?.connection !== connection) connection.destroy();
  }
}

/** A refusal that is not final: the holder is silent, and the sidecar has not yet watched it for a whole lease. */
class MayBeDead extends Busy {}

/** Where requests go. */
class Sidecar {
  label = "the auto-started sidecar";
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

  /**
   * @param {string} method @param {string} target @param {number} timeoutMs
   * @param {AbortSignal} [signal] @param {Tether} [tether]
   */
  send = async (method, target, timeoutMs, signal, tether) => {
    /** @type {[number, any]} */
    let [status, body] = [0, {}];
    try {
      const head = `${method} ${target} HTTP/1.0\r\nHost: localhost\r\n${this.headers()}\r\n`;
      [status, body] = await exchange(this.peer(), head, timeoutMs, signal, tether);
    } catch (cause) {
      if (this.failure && target.endsWith("/renew")) throw new Lost(this.failure.message, { cause });
      const why = String(cause).split(" \0")[0]; // without the name of an abstract socket, which begins with NUL
      throw new Unavailable(`no answer from ${this.label}: ${why}`, { cause });
    }
    if (status < 300) return body;
    if (status === 409) throw Object.assign(new (body.may_be_dead ? MayBeDead : Busy)(body.error), { holder: body.holder });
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

/** The package that npm installs next to the client, with the binary for this machine. */
const binaryPackage = () => `dynamo-elector-${process.platform}-${process.arch}`;

/** The binary of that package, or else the name to look up on PATH. */
function findBinary() {
  // A bundler may drop `import.meta.url`, or freeze it at the path of the build machine. Then `__filename` is the bundle.
  for (const from of [import.meta.url, typeof __filename === "string" ? __filename : ""]) {
    try {
      return modules.createRequire(from).resolve(`${binaryPackage()}/dynamo-elector`);
    } catch {
      // If PATH has none either, `missingBinary` explains it.
    }
  }
  return "dynamo-elector";
}

/** What is missing, and how to get it on this platform. */
function missingBinary() {
  const shared = "or pass the address of a shared sidecar to new Elector()";
  if (process.platform === "win32") return `the dynamo-elector binary does not run on Windows. Use WSL, ${shared}`;
  const missing = `the package ${binaryPackage()} was not found, and no dynamo-elector binary is on PATH.`;
  if (process.platform !== "linux" || !["x64", "arm64"].includes(process.arch)) {
    return `${missing} Run \`cargo install --locked --path cli\` in a clone of the project, ${shared}`;
  }
  return (
    `${missing} It is an optional dependency: run \`npm install --include=optional\`. If you bundle, copy ` +
    `node_modules/${binaryPackage()} into a node_modules folder next to the bundle. ` +
    'In Next.js, set serverExternalPackages: ["dynamo-elector"]'
  );
}

/** @param {string} binary @param {NodeJS.ErrnoException} cause */
function spawnError(binary, cause) {
  const isRefused = cause.code === "ENOENT" || cause.code === "EACCES";
  // The other causes pass by themselves: the machine is out of processes or file descriptors.
  if (!isRefused) return new Unavailable(`can't start the sidecar: ${cause.message}`, { cause });
  const why = path.isAbsolute(binary)
    ? `${binary} can't be executed (${cause.code}). Run \`chmod +x\` on it, and deploy it in a way that keeps file modes`
    : missingBinary();
  return new ElectorError(`can't start the sidecar: ${why}`, { cause });
}

/** How long the auto-started sidecar may take to start. It gives up on credentials after a minute. */
const START_MS = 90_000;
/** So many sidecars stay without a user when another one starts. A test suite may use a new file for each test. */
const IDLE_CHILDREN = 3;

/** A sidecar of this process. It does not keep the event loop alive. */
class Child extends Sidecar {
  /** @type {Map<string, Child>} By their variables. Electors with the same settings and credentials share one. */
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
      child.failure ??= new Unavailable(`${child.label} was idle, and has ended`);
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
    const env = { ...environment((name) => !isSetting(name)), ...variables };
    const binary = findBinary();
    // In a session of its own, it gets no signal that is meant for the application's process group.
    const child = (this.#process = spawn(binary, words, { env, detached: true }));
    child.on("error", (cause) => (this.failure ??= spawnError(binary, cause)));
    child.on("close", (code, signal) => {
      const isRefusal = !this.#socket && !signal;
      const why = (isRefusal && this.#lastError) || signal || `exit status ${code}`;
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

/** Whether a variable configures the AWS SDK in another way, such as its keys. @param {string} name */
const isCredential = (name) => name.startsWith("AWS_") && !isSetting(name);

/** @param {(name: string) => boolean} isWanted */
const environment = (isWanted) =>
  /** @type {Record<string, string>} */ (Object.fromEntries(Object.entries(process.env).filter(([name]) => isWanted(name))));

/** @param {string} [embedded] */
function readSettings(embedded) {
  const variables = environment(isSetting);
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
   * Uses the sidecar at `unix:PATH`, or at `HOST:PORT` with the file of its API token. Without an address, it starts a
   * sidecar on first use, which reads the same environment variables as the command line.
   * @param {string | ElectorOptions} [address] @param {ElectorOptions} [options]
   */
  constructor(address, options = {}) {
    if (address !== null && typeof address === "object" && !(address instanceof URL)) {
      [address, options] = [undefined, address];
    }
    const { tokenFile, embedded, settleMs } = checkOptions("Elector", options, ["tokenFile", "embedded", "settleMs"]);
    if (address === undefined) {
      if (tokenFile !== undefined) throw new TypeError("tokenFile needs the address of a sidecar");
      const file = embedded === undefined ? undefined : path.resolve(embedded);
      /** @type {Record<string, string> | undefined} Read once, so that the successor of a dead sidecar uses the same table. */
      let settings;
      /** @type {Child | undefined} */
      let child;
      this.#sidecar = () => {
        if (!child || child.failure) child = Child.for({ ...environment(isCredential), ...(settings ??= readSettings(file)) });
        return child;
      };
    } else {
      if (embedded !== undefined) throw new TypeError("embedded is for an auto-started sidecar: leave out the address");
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
    const given = checkCall("withLock", name, options, work);
    return this.#take("locks", { name, slots: given.slots }, given, work);
  }

  /**
   * Runs `work` for one term of an election. Unlike a lock, a term ends when an operator hands it off.
   * @template T
   * @param {string} name @param {Options} options @param {(term: Lease) => T | Promise<T>} work
   * @returns {Promise<T>}
   */
  async withTerm(name, options, work) {
    return this.#take("terms", { name }, checkCall("withTerm", name, options, work), work);
  }

  /**
   * Runs `work` whenever this process leads. The term ends when `work` returns, so it should keep running until `sleep`
   * returns false or `stopping` is aborted. Aborting `signal` has the effect of `stop`.
   * @param {string} name
   * @param {Pick<Options, "ttlMs" | "watchdogMs" | "signal"> & { onError?: (error: unknown) => void }} options
   * @param {(term: Lease) => unknown} work
   * @returns {Leader}
   */
  lead(name, options, work) {
    const given = checkCall("lead", name, options, work);
    const { signal, onError = (error) => console.error("leading %s:", name, error) } = given;
    /** @param {number} waitMs @param {AbortSignal} stopped */
    const ask = (waitMs, stopped) => this.#ask("terms", { name }, { ...given, waitMs, signal: stopped });
    return startLeader(ask, work, onError, signal);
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
  async #ask(kind, { name, slots }, { waitMs = 0, ttlMs, watchdogMs = Infinity, signal }) {
    signal?.throwIfAborted();
    const sidecar = this.#sidecar();
    // A term, a `ttlMs` and a watchdog all mean that the caller wants another process to take over from a hung one.
    const outlastsHangs = sidecar instanceof Child && kind === "locks" && ttlMs === undefined && watchdogMs === Infinity;
    const tether = outlastsHangs ? new Tether() : undefined;
    const query = new URLSearchParams({ name });
    if (!tether) query.set("ttl", `${Math.round(ttlMs ?? 10_000)}ms`);
    if (slots !== undefined) query.set("slots", String(slots));
    if (this.#settleMs !== undefined) query.set("settle", `${Math.round(this.#settleMs)}ms`);
    const done = () => {
      sidecar.users--;
      tether?.connection?.destroy();
    };
    sidecar.users++;
    try {
      await sidecar.ready(signal);
      for (let leftMs = waitMs; ; ) {
        signal?.throwIfAborted();
        const sinceAsked = stopwatch();
        query.set("wait", `${Math.round(leftMs)}ms`);
        try {
          const granted = await sidecar.send("POST", `/v1/${kind}?${query}`, leftMs + 15_000, signal, tether);
          const lease = new Lease(sidecar.send, granted, sinceAsked, watchdogMs, outlastsHangs, kind === "locks");
          return { lease: await lease.begin(signal), done };
        } catch (error) {
          // Only this sidecar knows how long it has watched the holder, so a short script must not give up here.
          if (!(error instanceof MayBeDead)) throw error;
          leftMs = Math.max(leftMs - sinceAsked(), 0);
        }
      }
    } catch (error) {
      done();
      if (!(error instanceof Busy)) throw error;
      throw Object.assign(new Busy(`${name} is busy: ${error.message}`), { holder: error.holder });
    }
  }
}

/** Work that returns sooner than this, without being told to, has probably only started something. */
const SHORT_TERM_MS = 1000;
/** After a wrong setting, the pause between attempts doubles up to this. Each attempt may start a sidecar. */
const LONGEST_RETRY_MS = 10_000;

/** Whether retrying is useless until somebody corrects a setting. @param {unknown} error */
const isWrongSetting = (error) => error instanceof Error && !(error instanceof Busy || error instanceof Unavailable);

/**
 * Campaigns, and runs `work` for each term, until it is stopped.
 * @param {(waitMs: number, stopped: AbortSignal) => Promise<{ lease: Lease, done: () => void }>} ask Asks for one term.
 * @param {(term: Lease) => unknown} work @param {(error: unknown) => void} onError @param {AbortSignal} [signal]
 * @returns {Leader}
 */
function startLeader(ask, work, onError, signal) {
  const stopped = new AbortController();
  const stop = () => stopped.abort();
  /** @type {Lease | undefined} */
  let term;
  /** @type {Error | null} */
  let failure = null;
  /** @type {Set<(error: unknown) => void>} They reject the pending calls of `wait`. */
  const waiters = new Set();
  let hasWarned = false;

  /** A faulty handler must not end the campaigns. @param {unknown} error */
  const report = (error) => void (async () => onError(error))().catch((cause) => warn(`onError has failed: ${cause}`));

  /** @param {Lease} lease */
  async function workAndCheckReturn(lease) {
    const elapsed = stopwatch();
    await work(lease);
    if (hasWarned || elapsed() >= SHORT_TERM_MS || lease.stopping.aborted) return;
    hasWarned = true;
    warn(
      `the work of ${lease.name} returned immediately, which ends its term, so it will be called again and again. ` +
        "Anything that it started keeps running without a term. Wait for term.stopping, then stop what you started",
    );
  }

  async function campaign() {
    let retryMs = 1000;
    while (!stopped.signal.aborted) {
      try {
        // Only the end of a wait shows a follower that an outage is over, so the wait after an error is short.
        const won = await ask(failure ? 3000 : 30_000, stopped.signal);
        [term, failure, retryMs] = [won.lease, null, 1000];
        await term.run(workAndCheckReturn, stopped.signal).catch(report).finally(won.done);
      } catch (error) {
        if (stopped.signal.aborted) return;
        if (error instanceof Busy) {
          [failure, retryMs] = [null, 1000];
          continue;
        }
        const isNew = String(failure) !== String(error);
        failure = /** @type {Error} */ (error);
        if (isNew) report(error);
        if (isWrongSetting(error)) {
          waiters.forEach((reject) => reject(error));
          waiters.clear();
          await pause(retryMs, stopped.signal);
          retryMs = Math.min(2 * retryMs, LONGEST_RETRY_MS);
        } else {
          await pause(1000, stopped.signal);
        }
      }
    }
  }

  signal?.addEventListener("abort", stop);
  if (signal?.aborted) stop();
  const done = campaign().finally(() => signal?.removeEventListener("abort", stop));
  return {
    async stop() {
      stop();
      await done;
    },
    wait() {
      if (isWrongSetting(failure) && !stopped.signal.aborted) return Promise.reject(failure);
      return new Promise((resolve, reject) => {
        waiters.add(reject);
        done.then(resolve, reject);
      });
    },
    get isLeader() {
      return term !== undefined && isValid(term);
    },
    get error() {
      return failure;
    },
  };
}

/**
 * Reads the clock like `remainingMs`, but decides no loss: a health check must not end a lease that the sidecar has kept.
 * `Lease` defines it, because it needs private fields.
 * @type {(lease: Lease) => boolean}
 */
let isValid;

/** Whether an API has thrown the error because the signal was aborted. @param {any} error @param {AbortSignal} signal */
const isAbort = (error, signal) =>
  signal.aborted && (error === signal.reason || error?.name === "AbortError" || error?.code === "ERR_CANCELED");

const AFTER_BLOCKING = "After synchronous code, await sleep(0) of the lease, which renews it";

/** When the work under any lease of this thread last called `ensure` or `sleep`, or ended. */
let anyWorkAliveAt = 0;

/** A lock or a term. It is renewed while the event loop runs, until it is released or lost. */
export class Lease {
  #send;
  #path;
  #watchdogMs;
  #outlastsHangs;
  #isLock;
  #left;
  /** With less time than this left, a renewal is overdue. */
  #overdueMs;
  /** With less time than this left, the work is told to stop. While all is well, much more is always left. */
  #marginMs;
  /** Why the latest renewal has brought too little time. */
  #trouble = "";
  /** Why the lease was lost. */
  #cause = "";
  /** Why the work was told to stop, unless the application or the handoff of a term has asked for that. */
  #stopCause = "";
  #mayHaveSeenStop = false;
  #aliveAt = steadyNow();
  #needsRenewal;
  #hasRun = false;
  /** The work has one of the signals, so they must fire without waiting for an answer. */
  #isWatched = false;
  #lost = new AbortController();
  #stopping = new AbortController();

  static {
    isValid = (lease) => !lease.#lost.signal.aborted && lease.#left() > 0;
  }

  /**
   * Only `Elector` calls it.
   * @param {Send} send @param {Granted} granted @param {() => number} sinceAsked @param {number} watchdogMs
   * @param {boolean} [outlastsHangs] The sidecar keeps the lease while the event loop is blocked.
   */
  constructor(send, granted, sinceAsked, watchdogMs, outlastsHangs = false, isLock = false) {
    this.name = granted.name;
    this.slot = granted.slot;
    /**
     * Larger than that of each earlier holder. Let your database refuse writes with a smaller one. If third-party lock
     * clients share the table, set `DYNAMO_ELECTOR_FENCE_RECORD=true`, or else their locks have none, and this is `null`.
     */
    this.fencingToken = /** @type {number} */ (granted.fencing_token);
    if (granted.fencing_token === null) {
      warnOnce("fencingToken is null for locks that are shared with third-party clients: set DYNAMO_ELECTOR_FENCE_RECORD=true");
    }
    this.#send = send;
    this.#path = `/v1/leases/${granted.id}`;
    this.#watchdogMs = watchdogMs;
    this.#outlastsHangs = outlastsHangs;
    this.#isLock = isLock;
    this.#left = () => granted.valid_for_ms - sinceAsked();
    this.#overdueMs = (granted.valid_for_ms * 2) / 3;
    this.#marginMs = Math.min(granted.valid_for_ms / 5, 2000);
    // The promise counts from before the wait, so little of it may be left.
    this.#needsRenewal = sinceAsked() > granted.valid_for_ms / 10;
  }

  // These two read the clock, because a timer may be late. A copy, as for another thread, does not have them.

  /** Aborted when the work should end: at a handoff, when the sidecar stops, and when the lease is about to be lost. */
  get stopping() {
    this.#mayHaveSeenStop = true;
    this.#watch();
    return this.#stopping.signal;
  }

  /** Aborted when the lease is lost or released; its `reason` says which. Pass it to `fetch` and the like. */
  get lost() {
    this.#watch();
    return this.#lost.signal;
  }

  /** For how long nobody else can hold the lease, whatever happens. 0 if it is lost. */
  remainingMs() {
    const left = this.#left();
    // Work that has seen a loss may have stopped halfway. So the lease stays lost, even if the sidecar has it.
    const blocked = `it was not renewed in time: the event loop was blocked, or the process suspended. ${AFTER_BLOCKING}`;
    if (!(left > 0)) this.#end(this.#trouble || blocked);
    return this.#lost.signal.aborted ? 0 : left;
  }

  /** Throws `Lost` unless more than this time is left. Call it before each step that has an effect. */
  ensure(ms = 0) {
    const left = this.remainingMs();
    this.#aliveAt = anyWorkAliveAt = steadyNow();
    if (!left) throw new Lost(this.#lost.signal.reason.message);
    const advice = this.#isRenewalOverdue() ? `. ${AFTER_BLOCKING}` : "";
    if (!(left > ms)) throw new Lost(`${this.name} is certain for only ${Math.floor(left)} ms, not for ${ms} ms${advice}`);
  }

  /** Waits. Returns false as soon as the work should end. @param {number} ms */
  async sleep(ms) {
    anyWorkAliveAt = steadyNow();
    this.#aliveAt = steadyNow() + (Number(ms) || 0);
    await pause(ms, this.#stopping.signal);
    await this.#renewIfOverdue();
    await this.#confirm();
    if (this.remainingMs() > 0 && !this.#stopping.signal.aborted) return true;
    this.#mayHaveSeenStop = true;
    return false;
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
      await this.#renewIfOverdue();
      await this.#confirm();
      this.ensure();
      const working = (async () => work(this))().finally(() => (anyWorkAliveAt = steadyNow()));
      const result = await working.catch((error) => {
        // Work under `lead` may end by passing a signal on. That is a return, and the check below reports a loss.
        if (!stopped || !isAbort(error, this.#stopping.signal)) throw error;
        return /** @type {T} */ (undefined);
      });
      const wasCutShort = !stopped && this.#mayHaveSeenStop && this.#stopCause !== "";
      await this.#confirm();
      if (!this.remainingMs()) throw new Lost(`${this.name} was lost before the work under it had ended: ${this.#cause}`);
      if (wasCutShort) throw new Lost(`the work under ${this.name} was told to stop, and may be incomplete: ${this.#stopCause}`);
      return result;
    } catch (error) {
      failed = !(error instanceof Lost) && !isAbort(error, this.#stopping.signal);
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
    const loss = new Lost(`${this.name} is lost: ${cause}`);
    // Nothing can stop the work from outside, and work that checks nothing would not learn of the loss until its end.
    warn(loss.message);
    this.#abort(loss);
  }

  /** @param {Lost} reason */
  #abort(reason) {
    this.#lost.abort(reason);
    this.#stopping.abort(reason);
  }

  /** @param {boolean} failed */
  async #release(failed) {
    // Whatever the work has left running must stop, so the signals fire after a release too.
    this.#abort(new Lost(`${this.name} was released`));
    await this.#send("DELETE", this.#path + (failed ? "?failed=true" : ""), 5000).catch((error) =>
      warn(`${this.name} is not released, so others wait until it has run out: ${error.message}`),
    );
  }

  /** After this process has stood still for longer than its promise, the sidecar may have kept the lease. */
  async #confirm() {
    while (!this.#lost.signal.aborted && !(this.#left() > 0)) await this.#renew();
  }

  /** Work that blocks in many short steps leaves `#keep` no time to run. */
  #isRenewalOverdue() {
    return !this.#lost.signal.aborted && !this.#trouble && this.#left() < this.#overdueMs;
  }

  /**
   * A promise ages while other blocks take their steps, so then this asks again. It does not if the sidecar is slow, or
   * if other code blocks the event loop, because either may go on for ever.
   */
  async #renewIfOverdue() {
    while (this.#isRenewalOverdue()) {
      const askedAt = steadyNow();
      await this.#renew(LAST_CALL_MS);
      const hasWaitedForOtherBlocks = steadyNow() - askedAt > LAST_CALL_MS && anyWorkAliveAt > askedAt;
      if (!hasWaitedForOtherBlocks || this.#stopping.signal.aborted) return;
    }
  }

  /** Returns why the promise is too short, or "" if it is not. @param {number} timeoutMs */
  async #askForPromise(timeoutMs) {
    const sinceAsked = stopwatch();
    const answer = await this.#send("POST", `${this.#path}/renew`, timeoutMs);
    const left = () => answer.valid_for_ms - sinceAsked();
    if (left() > this.#left()) this.#left = left;
    this.#marginMs = Math.max(this.#marginMs, Math.min(answer.valid_for_ms / 5, 2000));
    this.#overdueMs = (answer.valid_for_ms * 2) / 3;
    if (answer.stop && this.#isLock) this.#stopCause = "the sidecar is giving the lock up";
    if (answer.stop) this.#stopping.abort();
    if (answer.valid_for_ms > this.#marginMs) return "";
    return answer.stop ? "its time to stop is over" : "the sidecar can't renew it in the table";
  }

  async #renew(longestMs = Infinity) {
    const [sinceAsked, left] = [stopwatch(), this.#left()];
    const promiseBefore = this.#left;
    const mustMeetDeadline = this.#trouble || (this.#isWatched && !this.#outlastsHangs);
    const lastAttemptMs = left > 0 && mustMeetDeadline ? left : LAST_CALL_MS;
    // The first attempt that fails must leave the work its margin to finish.
    const timeoutMs = Math.min(left > 1.5 * this.#marginMs ? left - this.#marginMs : lastAttemptMs, longestMs);
    try {
      this.#trouble = await this.#askForPromise(timeoutMs);
      if (!this.#trouble) return; // If little of this promise is left, this process was late in reading it.
    } catch (error) {
      const { message, cause } = /** @type {Error} */ (error);
      if (error instanceof Lost) return this.#end(this.#trouble || message);
      // The sidecar closes a connection on which a blocked process has sent nothing.
      const hasStoodStill = !(cause instanceof TimedOut) && sinceAsked() > timeoutMs + 500;
      if (hasStoodStill || this.#left !== promiseBefore) return; // A later attempt decides.
      // The first trouble is the cause. The last attempts may only lack the time for an answer.
      this.#trouble ||= message;
    }
    if (this.remainingMs() <= this.#marginMs && !this.#stopping.signal.aborted) {
      const outage = new Unavailable(`${this.name} is about to be lost: ${this.#trouble}`);
      warn(outage.message);
      this.#stopCause = this.#trouble;
      this.#stopping.abort(outage);
    }
  }

  async #keep() {
    while (await pause(Math.min(Math.max(this.#left(), 0) / 4 + 5, 2000), this.#lost.signal)) {
      // If the sidecar has probably kept the lease while the event loop was blocked, the renewal below decides.
      if (this.#isWatched && !this.#outlastsHangs && !this.remainingMs()) return;
      // Hung work may wake up and act, so its lease is not released. It runs out.
      if (steadyNow() - this.#aliveAt > this.#watchdogMs) {
        return this.#end(`the work has shown no life for ${this.#watchdogMs} ms`);
      }
      await this.#renew();
    }
  }
}
