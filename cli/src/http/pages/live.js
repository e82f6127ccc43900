// Keeps a page up to date. The pages also work without this script, but the user must then reload them.
"use strict";

/** A stream that is silent for `SILENCE_MS` is broken or buffered by a proxy, so the script polls at `POLL_MS`. */
const SILENCE_MS = 5000;
const POLL_MS = 2000;
/** A live page is fetched this often even without an event. */
const REFRESH_MS = 5000;
/** The shortest time between two attempts to open the stream. */
const REOPEN_MS = 3000;
/** For this long after the user has moved the pointer or typed, updates keep the user's target in its place. */
const AIM_MS = 30000;

const main = document.querySelector("main");
const live = document.getElementById("live");
const news = document.getElementById("news");
const events = main.dataset.events;
/** When the page's content arrived, and when it was requested. The server's promise counts from the request. */
let loaded = performance.now();
let requested = 0;
/** When the oldest of the page's data was read from the table. `null` until the server has known that. */
let readAt = null;
/** When the latest fetch began, and whether the last fetch that has ended has failed. */
let attempted = 0;
let hasFailed = false;
/** `heard` is the time of the stream's last event. `opened` is the time at which the script last opened the stream. */
let heard = -Infinity;
let opened = -Infinity;
let source = null;
let isLoading = false;
let isStale = false;
/** When the user last moved the pointer or typed, and which of the two it was. */
let lastInput = { at: -Infinity, isKey: false };
/** By how many pixels the page has been shifted up to keep a target in its place. */
let shift = 0;

/** Formats a duration in the same way as the server's `format_live_duration`. */
function span(ms) {
  const seconds = Math.max(ms, 0) / 1000;
  if (seconds < 120) return `${seconds.toFixed(1)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} d`;
}

/** Advances the times that the server has rendered: ages count up, and leases and due times count down. */
function tick() {
  const passed = performance.now() - loaded;
  for (const time of main.querySelectorAll("time[data-ago]")) {
    time.textContent = span(Number(time.dataset.ago) + passed) + time.dataset.end;
  }
  for (const due of main.querySelectorAll("[data-in]")) {
    const left = Number(due.dataset.in) - passed;
    due.textContent = left > 0 ? `in ${span(left)}` : "now";
  }
  for (const lease of main.querySelectorAll("[data-left]")) {
    const left = Math.max(Number(lease.dataset.left) - passed, 0);
    const share = left / Number(lease.dataset.full);
    lease.querySelector("rect + rect").setAttribute("width", `${(share * 100).toFixed(2)}%`);
    lease.lastElementChild.textContent = `${span(left)} left`;
    lease.classList.toggle("late", share < 0.45);
  }
}

/** Resets the bars of renewed leases. Each entry has the election's name and term, the time left and in full. */
function renew(leases) {
  const passed = performance.now() - loaded;
  const places = new Map([...main.querySelectorAll("[data-name]")].map((place) => [place.dataset.name, place]));
  for (const [name, term, left, full] of leases) {
    const lease = places.get(name)?.querySelector("[data-left]");
    const beat = places.get(name)?.querySelector(".beat time");
    if (lease?.dataset.term !== term || !beat) continue;
    lease.dataset.left = left + passed;
    lease.dataset.full = full;
    beat.dataset.ago = full - left - passed;
    beat.dateTime = beat.title = new Date(Date.now() - (full - left)).toISOString();
  }
  tick();
}

/**
 * Identifies a node among its siblings. A link is never reused for another address, and neither is the text around it.
 * @param {Node} node
 * @returns {string}
 */
function keyOf(node) {
  if (!(node instanceof Element)) return node.nodeName;
  const link = node.matches("p, li") ? node.querySelector("a") : node;
  return `${node.nodeName} ${node.id || (link?.getAttribute("href") ?? "")}`;
}

/**
 * Whether `node` is a form in which the user is typing, or has typed.
 * @param {Node} node
 * @returns {boolean}
 */
function isBeingFilledIn(node) {
  if (!(node instanceof HTMLFormElement)) return false;
  const isEdited = (/** @type {HTMLInputElement} */ input) => input.value !== input.defaultValue;
  return node.contains(document.activeElement) || [...node.querySelectorAll("input")].some(isEdited);
}

/**
 * Updates the DOM tree `old` to match `fresh`. Matching nodes are reused, which preserves input, focus and selection.
 * @param {Node} old
 * @param {Node} fresh
 */
function patch(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  // Keep a `<details>` element open or closed, as the user has left it.
  if (old.nodeName === "DETAILS") fresh.open = old.open;
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);

  /** @type {Map<string, Node[]>} */
  const unmatched = new Map();
  for (const child of old.childNodes) {
    const key = keyOf(child);
    if (!unmatched.has(key)) unmatched.set(key, []);
    unmatched.get(key).push(child);
  }
  const pairs = [...fresh.childNodes].map((child) => [unmatched.get(keyOf(child))?.shift(), child]);
  for (const gone of [...unmatched.values()].flat()) if (!isBeingFilledIn(gone)) gone.remove();

  let next = old.firstChild;
  for (const [same, child] of pairs) {
    // Moving a node would take the focus away from it, so the other nodes move around it.
    if (same && (same === next || same.contains(document.activeElement))) next = same.nextSibling;
    else old.insertBefore(same ?? child, next);
    if (same) patch(same, child);
  }
}

/**
 * The control that the user is aiming at or typing in, if any.
 * @returns {Element | null}
 */
function target() {
  if (performance.now() - lastInput.at > AIM_MS) return null;
  const controls = ":is(a, button, input, summary)";
  return main.querySelector(lastInput.isKey ? `${controls}:focus` : `${controls}:hover`) ?? main.querySelector("input:focus");
}

/**
 * Shifts the page up by `pixels`, or down if that is negative. Padding makes room where scrolling is not enough.
 * @param {number} pixels
 */
function shiftPage(pixels) {
  const { style } = document.documentElement;
  const wanted = scrollY + pixels - parseFloat(style.paddingTop || "0");
  style.paddingTop = `${Math.max(-wanted, 0)}px`;
  style.minHeight = `${Math.max(wanted, 0) + innerHeight}px`;
  scrollTo(scrollX, Math.max(wanted, 0));
  shift += pixels;
}

/** Undoes all shifts once the user has stopped aiming, because a shift can hide the problems at the top of the page. */
function endShift() {
  if (shift === 0 || performance.now() - lastInput.at <= AIM_MS) return;
  shiftPage(-shift);
  document.documentElement.removeAttribute("style");
}

/**
 * Shows `fresh` in place of the page's content, without moving the user's target on the screen.
 * @param {Element} fresh
 */
function update(fresh) {
  const aimedAt = target();
  const top = aimedAt?.getBoundingClientRect().top;
  patch(main, fresh);

  const moved = aimedAt?.isConnected ? aimedAt.getBoundingClientRect().top - top : 0;
  if (Math.abs(moved) >= 1) shiftPage(moved);
}

function leaders() {
  const places = [...main.querySelectorAll("[data-name]")];
  return new Map(places.map(({ dataset }) => [dataset.name, dataset.leader]));
}

/** Fetches the page again, updates the DOM, and announces changes of leader to screen readers. */
async function load() {
  isStale = true;
  if (isLoading) return;
  isLoading = true;
  while (isStale) {
    isStale = false;
    attempted = performance.now();
    try {
      const response = await fetch(location.href, { cache: "no-store", signal: AbortSignal.timeout(2 * SILENCE_MS) });
      const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
      // A response without the element `news` is not from this server. It may be a proxy's error page.
      if (!fresh.getElementById("news")) throw new Error("another page");
      // A page that has waited for its subject needs the header, and perhaps the stream, of the real page.
      const isStillWaiting = !fresh.getElementById("live") && fresh.querySelector("[data-retry]");
      if (!events && !isStillWaiting) return location.reload();
      const before = leaders();
      loaded = performance.now();
      requested = attempted;
      hasFailed = false;
      document.title = fresh.title;
      update(fresh.querySelector("main"));
      tick();
      const changed = [...leaders()].filter(([name, leader]) => before.has(name) && before.get(name) !== leader);
      for (const place of main.querySelectorAll("[data-name]")) {
        if (changed.some(([name]) => name === place.dataset.name)) place.classList.add("changed");
      }
      if (changed.length) news.textContent = changed.map(([name, by]) => `${name}: ${by || "nobody"} leads`).join(". ");
    } catch {
      hasFailed = true;
    }
    if (events) showStatus();
  }
  isLoading = false;
}

/** For how many more milliseconds the server has promised that the page's data is current. */
function currentFor() {
  return requested + Number(main.dataset.currentFor ?? 0) - performance.now();
}

/** Whether a read has failed or is overdue: one of the view, or one that only this page needs. */
function hasUnknownData() {
  return !main.dataset.age || main.querySelector("[data-retry]") !== null;
}

/**
 * Decides whether the page is live. It is if its last fetch has succeeded, the server's promise still holds, and the
 * stream would report a change. A page that is only `behind` waits for a read that is not yet due, such as a scan.
 * @returns {"live" | "polled" | "behind" | "unknown" | "old"}
 */
function liveness() {
  const now = performance.now();
  if (document.hidden || hasFailed || now - loaded > REFRESH_MS + SILENCE_MS) return "old";
  if (hasUnknownData()) return "unknown";
  if (currentFor() <= 0) return "behind";
  return source?.readyState === EventSource.OPEN && now - heard < SILENCE_MS ? "live" : "polled";
}

function showStatus() {
  const now = performance.now();
  const state = liveness();
  if (!hasUnknownData()) readAt = requested - Number(main.dataset.age);
  // Keep the server's "Read at" until a new page's stream has had time to open.
  if (state === "polled" && !document.body.dataset.state && now - opened < SILENCE_MS) return;

  const age = (/** @type {number} */ since) => span(now - since).replace(/\.\d/, "");
  const staleText = readAt === null ? "Some data is unknown." : `Some data is ${age(readAt)} old.`;
  const texts = {
    live: "Live",
    polled: `Not live. Updated every ${POLL_MS / 1000} s.`,
    behind: staleText,
    unknown: staleText,
    old: `Out of date by ${age(loaded)}.`,
  };
  if (document.body.dataset.state !== state) document.body.dataset.state = state;
  if (live.textContent !== texts[state]) live.textContent = texts[state];
}

/** Fetches the page when that is due: more often if it is not live, soon won't be, or says that something is unknown. */
function refresh() {
  const isWaiting = main.querySelector("[data-retry]") !== null;
  if (document.hidden || isLoading || (!events && !isWaiting)) return;
  const staysLive = !isWaiting && liveness() === "live" && currentFor() > POLL_MS;
  if (performance.now() - Math.max(attempted, loaded) >= (staysLive ? REFRESH_MS : POLL_MS)) load();
}

/**
 * Opens and closes the stream. Browsers allow only six connections to one server, so a page gives up its stream while
 * it is hidden, and while its fetch may be waiting for a connection.
 */
function updateStream() {
  const now = performance.now();
  if (document.hidden || (isLoading && now - attempted > SILENCE_MS)) return source?.close();
  // After some errors the browser does not reconnect by itself.
  const isClosed = source === null || source.readyState === EventSource.CLOSED;
  if (!isClosed || now - opened < REOPEN_MS) return;

  opened = now;
  source = new EventSource(events);
  const handlers = { alive: () => {}, changed: load, leases: (event) => renew(JSON.parse(event.data)) };
  for (const [name, handle] of Object.entries(handlers)) {
    source.addEventListener(name, (event) => {
      heard = performance.now();
      handle(event);
    });
  }
}

function watch() {
  updateStream();
  showStatus();
}

/** Submits a form without leaving the page, so that the fields keep their values after an error. */
async function submit(/** @type {SubmitEvent} */ event) {
  event.preventDefault();
  const form = event.target;
  const button = form.querySelector("button");
  let error = "No answer from the server. Sending this form again does not do it twice.";
  button.disabled = true;
  try {
    const response = await fetch(form.action, { method: "POST", body: new URLSearchParams(new FormData(form)) });
    if (response.redirected) return location.assign(response.url);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    error = page.querySelector("h1")?.textContent ?? error;
  } catch {
    // The request has failed, so `error` keeps its default text.
  } finally {
    button.disabled = false;
  }

  const box = document.getElementById("form-error");
  box.hidden = false;
  box.textContent = error;
}

/** Keeps a form from being sent while a text has more bytes than the server takes. */
function checkLength(/** @type {InputEvent} */ { target: field }) {
  const excess = new TextEncoder().encode(field.value.trim()).length - Number(field.dataset.maxBytes);
  field.setCustomValidity(excess > 0 ? `Shorten this text to ${field.dataset.maxBytes} bytes. It has ${excess} more.` : "");
}

for (const field of main.querySelectorAll("[data-max-bytes]")) field.addEventListener("input", checkLength);
document.querySelector("form.confirm")?.addEventListener("submit", submit);
addEventListener("pointermove", () => (lastInput = { at: performance.now(), isKey: false }));
addEventListener("keydown", () => (lastInput = { at: performance.now(), isKey: true }));
setInterval(refresh, 200);

if (events) {
  watch();
  setInterval(tick, 200);
  setInterval(watch, 200);
  setInterval(endShift, 1000);
  // These parameters make the server show a notice about a form. Remove them after 10 s, so that the notice goes away.
  const address = new URL(location.href);
  address.searchParams.delete("asked");
  address.searchParams.delete("form");
  setTimeout(() => history.replaceState(null, "", address), 10000);
  document.addEventListener("visibilitychange", watch);
}
