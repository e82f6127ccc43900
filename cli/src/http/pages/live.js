// Keeps a page up to date. Without this script, reloading does the same.
"use strict";

/** A stream that is silent for longer is broken or held back by a proxy. The page is then read at this interval. */
const SILENCE_MS = 5000;
const POLL_MS = 2000;

const main = document.querySelector("main");
const live = document.getElementById("live");
const news = document.getElementById("news");
let loaded = performance.now();
/** When the stream last said something, and since when it has had the chance to. */
let heard = -Infinity;
let listened = performance.now();
let source = null;
let isLoading = false;
let isStale = false;

/** A duration that changes, as the server writes it. */
function span(ms) {
  const seconds = Math.max(ms, 0) / 1000;
  if (seconds < 120) return `${seconds.toFixed(1)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} d`;
}

/** Counts on what the server has written: ages rise, and leases run down. */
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

/** Leases that were renewed: name, time left, time in all. */
function renew(leases) {
  const passed = performance.now() - loaded;
  const places = new Map([...main.querySelectorAll("[data-name]")].map((place) => [place.dataset.name, place]));
  for (const [name, left, full] of leases) {
    const lease = places.get(name)?.querySelector("[data-left]");
    const beat = places.get(name)?.querySelector(".beat time");
    if (!lease || !beat) continue;
    lease.dataset.left = left + passed;
    lease.dataset.full = full;
    beat.dataset.ago = full - left - passed;
    beat.dateTime = beat.title = new Date(Date.now() - (full - left)).toISOString();
  }
  tick();
}

/** Makes `old` like `fresh`, and keeps all nodes that are the same. So focus and selection stay where they are. */
function patch(old, fresh) {
  if (old.nodeName !== fresh.nodeName) {
    old.replaceWith(fresh);
    return;
  }
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  // The reader decides what is folded.
  if (old.nodeName === "DETAILS") fresh.open = old.open;
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const known = new Map([...old.children].filter((child) => child.id).map((child) => [child.id, child]));
  let next = old.firstChild;
  for (const child of [...fresh.childNodes]) {
    while (next?.id && !fresh.ownerDocument.getElementById(next.id)) {
      const gone = next;
      next = next.nextSibling;
      gone.remove();
    }
    const same = child.id ? known.get(child.id) : next?.id ? null : next;
    if (!same) {
      old.insertBefore(child, next);
    } else {
      if (same === next) next = next.nextSibling;
      else old.insertBefore(same, next);
      patch(same, child);
    }
  }
  while (next) {
    const gone = next;
    next = next.nextSibling;
    gone.remove();
  }
}

function leaders() {
  const places = [...main.querySelectorAll("[data-name]")];
  return new Map(places.map(({ dataset }) => [dataset.name, dataset.leader]));
}

/** Reads the page again, and reports who leads now. */
async function load() {
  isStale = true;
  if (isLoading) return;
  isLoading = true;
  while (isStale) {
    isStale = false;
    try {
      const response = await fetch(location.href, { cache: "no-store", signal: AbortSignal.timeout(2 * SILENCE_MS) });
      const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
      // A proxy has pages of its own, such as that of an error. They make nothing here newer.
      if (!fresh.getElementById("news")) throw new Error("another page");
      const [before, focused] = [leaders(), document.activeElement];
      loaded = performance.now();
      document.title = fresh.title;
      patch(main, fresh.querySelector("main"));
      // A row that has moved has lost it.
      if (focused.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
      tick();
      const changed = [...leaders()].filter(([name, leader]) => before.has(name) && before.get(name) !== leader);
      for (const place of main.querySelectorAll("[data-name]")) {
        if (changed.some(([name]) => name === place.dataset.name)) place.classList.add("changed");
      }
      if (changed.length) news.textContent = changed.map(([name, by]) => `${name}: ${by || "nobody"} leads`).join(". ");
    } catch {
      // `watch` says so, and tries again.
    }
  }
  isLoading = false;
}

function show(state, text) {
  document.body.dataset.state = state;
  if (live.textContent !== text) live.textContent = text;
}

/** Reads the page while the stream is silent, and says how far the page can be trusted. */
function watch() {
  const now = performance.now();
  if (document.hidden || now - Math.max(heard, listened) < SILENCE_MS) return;
  if (now - loaded < SILENCE_MS + POLL_MS) show("polled", `Not live. Updated every ${POLL_MS / 1000} s.`);
  else show("old", "No connection. Out of date.");
  if (!isLoading && now - loaded >= POLL_MS) load();
}

function follow() {
  source = new EventSource(main.dataset.events);
  const handlers = { alive: () => {}, changed: load, leases: (event) => renew(JSON.parse(event.data)) };
  for (const [name, handle] of Object.entries(handlers)) {
    source.addEventListener(name, (event) => {
      heard = performance.now();
      show("live", "Live");
      handle(event);
    });
  }
  source.addEventListener("error", () => {
    heard = listened = -Infinity;
    // After some errors, browsers do not try again.
    const isOver = () => source.readyState === EventSource.CLOSED && !document.hidden;
    if (isOver()) setTimeout(() => isOver() && follow(), 3000);
  });
}

/** Sends a form without leaving it, so that after an error such as a wrong API token nothing has to be typed again. */
async function submit(/** @type {SubmitEvent} */ event) {
  event.preventDefault();
  const form = event.target;
  const button = form.querySelector("button");
  let error = "No answer from the server. Check whether the change was made before you try again.";
  button.disabled = true;
  try {
    const response = await fetch(form.action, { method: "POST", body: new URLSearchParams(new FormData(form)) });
    if (response.redirected) return location.assign(response.url);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    error = page.querySelector("h1")?.textContent ?? error;
  } catch {
    // The error above is shown.
  } finally {
    button.disabled = false;
  }

  const box = document.getElementById("form-error");
  box.hidden = false;
  box.textContent = error;
}

document.querySelector("form.confirm")?.addEventListener("submit", submit);

if (main.dataset.events) {
  follow();
  setInterval(tick, 200);
  setInterval(watch, 1000);
  // What was asked is news for some time. Then the next change removes it.
  const address = new URL(location.href);
  address.searchParams.delete("asked");
  setTimeout(() => history.replaceState(null, "", address), 10000);
  // Browsers allow six connections to a server. A page that nobody sees needs none.
  document.addEventListener("visibilitychange", () => {
    source.close();
    listened = performance.now();
    if (!document.hidden) follow();
  });
}
