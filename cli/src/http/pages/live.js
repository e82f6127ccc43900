// Keeps a page up to date. The pages also work without this script, but the user must then reload them.
"use strict";

/** A stream that is silent for `SILENCE_MS` is broken or buffered by a proxy, so the script polls at `POLL_MS`. */
const SILENCE_MS = 5000;
const POLL_MS = 2000;

const main = document.querySelector("main");
const live = document.getElementById("live");
const news = document.getElementById("news");
let loaded = performance.now();
/** `heard` is the time of the stream's last event. `listened` is the time at which the script began to listen. */
let heard = -Infinity;
let listened = performance.now();
let source = null;
let isLoading = false;
let isStale = false;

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

/** Resets the bars of renewed leases. Each entry has the election's name, the remaining time and the full duration. */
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

/** Updates the DOM tree `old` to match `fresh`. Matching nodes are reused, which preserves focus and selection. */
function patch(old, fresh) {
  if (old.nodeName !== fresh.nodeName) {
    old.replaceWith(fresh);
    return;
  }
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  // Keep a `<details>` element open or closed, as the user has left it.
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

/** Fetches the page again, updates the DOM, and announces changes of leader to screen readers. */
async function load() {
  isStale = true;
  if (isLoading) return;
  isLoading = true;
  while (isStale) {
    isStale = false;
    try {
      const response = await fetch(location.href, { cache: "no-store", signal: AbortSignal.timeout(2 * SILENCE_MS) });
      const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
      // A response without the element `news` is not from this server. It may be a proxy's error page.
      if (!fresh.getElementById("news")) throw new Error("another page");
      const [before, focused] = [leaders(), document.activeElement];
      loaded = performance.now();
      document.title = fresh.title;
      patch(main, fresh.querySelector("main"));
      // Moving a row in the DOM takes the focus away from it, so restore the focus.
      if (focused.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
      tick();
      const changed = [...leaders()].filter(([name, leader]) => before.has(name) && before.get(name) !== leader);
      for (const place of main.querySelectorAll("[data-name]")) {
        if (changed.some(([name]) => name === place.dataset.name)) place.classList.add("changed");
      }
      if (changed.length) news.textContent = changed.map(([name, by]) => `${name}: ${by || "nobody"} leads`).join(". ");
    } catch {
      // `watch` tells the user if the page is out of date, and retries while the stream is silent.
    }
  }
  isLoading = false;
}

function show(state, text) {
  document.body.dataset.state = state;
  if (live.textContent !== text) live.textContent = text;
}

/** Polls the server while the stream is silent, and tells the user whether the page is still up to date. */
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
    // After some errors the browser does not reconnect by itself, so the script opens a new stream.
    const isOver = () => source.readyState === EventSource.CLOSED && !document.hidden;
    if (isOver()) setTimeout(() => isOver() && follow(), 3000);
  });
}

/** Submits a form without leaving the page, so that the fields keep their values after an error. */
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
    // The request has failed, so `error` keeps its default text.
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
  // The parameter `asked` makes the server confirm an action. Remove it after 10 s, so that the notice goes away.
  const address = new URL(location.href);
  address.searchParams.delete("asked");
  setTimeout(() => history.replaceState(null, "", address), 10000);
  // Close the stream while the tab is hidden, because browsers allow only six connections to one server.
  document.addEventListener("visibilitychange", () => {
    source.close();
    listened = performance.now();
    if (!document.hidden) follow();
  });
}
