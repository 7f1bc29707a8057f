// Live updates, keyboard shortcuts and the theme. Every page also works without this file.
"use strict";

const root = document.documentElement;
const all = (selector, within = document) => [...within.querySelectorAll(selector)];
const byId = (id) => document.getElementById(id);

// This runs before the page is drawn, so that the theme does not flash.
root.classList.add("script");
try {
  root.dataset.theme = localStorage.getItem("postroom-theme") ?? "";
} catch {
  // Storage is blocked.
}

function switchTheme() {
  const dark = getComputedStyle(root).colorScheme === "dark";
  root.dataset.theme = dark ? "light" : "dark";
  localStorage.setItem("postroom-theme", root.dataset.theme);
}

// Live updates replace #state with that of a fresh copy of the page.

const FOCUSABLE = "a, button, summary, pre";
const MAX_SILENT_FAILURES = 2;
const STALE = "This page shows old data: the console does not answer, or you are signed out.";
let paused = false;

function replaceState(fresh) {
  const old = byId("state");
  const focused = old.contains(document.activeElement) ? document.activeElement : null;
  const identity = (one) => `${one.tagName} ${one.getAttribute("href") ?? one.textContent}`;
  const twins = (within) => all(FOCUSABLE, within).filter((one) => identity(one) === identity(focused));
  const position = focused && twins(old).indexOf(focused);
  const open = all("details", old).map((one) => one.open);
  const details = all("details", fresh);
  if (details.length === open.length) details.forEach((one, index) => (one.open = open[index]));
  old.replaceWith(fresh);
  if (focused) twins(fresh)[position]?.focus({ preventScroll: true });
}

async function fetchState(url) {
  const response = await fetch(url, { redirect: "error", signal: AbortSignal.timeout(35000) });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const state = page.getElementById("state");
  if (!response.ok || !state) throw new Error(`status ${response.status}`);
  return state;
}

async function keepUpdated() {
  let pressed = false;
  addEventListener("pointerdown", () => (pressed = true));
  for (const name of ["pointerup", "pointercancel", "blur"]) addEventListener(name, () => (pressed = false));
  let [previous, failures, took] = [byId("state")?.outerHTML, 0, 0];
  while (byId("state")?.dataset.live) {
    const { live, interval } = byId("state").dataset;
    // A slow page is asked for less often.
    const delay = Math.min(Math.max(interval * 1000, took * 5), 30000);
    await new Promise((resume) => setTimeout(resume, delay));
    if (paused || document.hidden) continue;
    const start = performance.now();
    try {
      const fresh = await fetchState(live);
      failures = 0;
      // Replacing the content would lose a click or a selection.
      const busy = pressed || !getSelection().isCollapsed;
      if (!busy && fresh.outerHTML !== previous) {
        previous = fresh.outerHTML;
        replaceState(fresh);
      }
    } catch {
      failures += 1;
    }
    took = performance.now() - start;
    byId("stale").textContent ||= STALE;
    byId("stale").hidden = failures <= MAX_SILENT_FAILURES;
  }
}

async function keepCounted() {
  const url = document.querySelector("[data-counts]").dataset.counts;
  for (;;) {
    const start = performance.now();
    if (!paused && !document.hidden) {
      const counts = await fetch(url, { redirect: "error", signal: AbortSignal.timeout(35000) })
        .then((response) => (response.ok ? response.json() : null))
        .catch(() => null);
      for (const label of all("nav .count")) {
        const text = counts ? (counts[label.dataset.page] ?? "") : label.textContent && "unknown";
        label.textContent = label.dataset.value = text;
      }
    }
    const delay = Math.min(Math.max(5000, (performance.now() - start) * 100), 30000);
    await new Promise((resume) => setTimeout(resume, delay));
  }
}

// Keyboard

function moveFocus(step) {
  const rows = all("[data-row]");
  const current = document.activeElement.closest("tr, li")?.querySelector("[data-row]");
  rows[current ? rows.indexOf(current) + step : 0]?.focus();
}

const KEYS = {
  "/": () => byId("quick-search").focus(),
  "?": () => byId("keys").showModal(),
  j: () => moveFocus(1),
  k: () => moveFocus(-1),
  x: () => document.activeElement.closest("tr")?.querySelector("[name=pick]")?.click(),
};
let previousKey = "";

function onKey(event) {
  if (event.target.matches("input:not([type=checkbox]), select")) {
    if (event.key === "Escape") event.target.blur();
    return;
  }
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const link = previousKey === "g" && all("[data-shortcut]").find((one) => one.dataset.shortcut === event.key);
  previousKey = event.key;
  if (link) link.click();
  else if (Object.hasOwn(KEYS, event.key)) {
    event.preventDefault();
    KEYS[event.key]();
  }
}

// Forms

function followSelection(form) {
  const boxes = all("[name=pick]", form);
  const every = form.querySelector("[data-all]");
  const update = (event) => {
    if (event?.target === every) boxes.forEach((one) => (one.checked = every.checked));
    const count = boxes.filter((one) => one.checked).length;
    all("button", form).forEach((one) => (one.disabled = !count));
    if (every) every.checked = count === boxes.length;
  };
  form.addEventListener("change", update);
  addEventListener("pageshow", () => update());
}

function dropEmptyFields({ formData }) {
  for (const [name, value] of [...formData]) if (value === "") formData.delete(name);
}

// After an action, the way back leads to the list that this tab showed last, with its filters.

const LAST_LIST = `postroom-list ${new URL(".", location).pathname}`;

function rememberList() {
  if (document.querySelector("nav [aria-current]")) sessionStorage.setItem(LAST_LIST, location.href);
}

function pointBack({ target }) {
  const link = target.closest("[data-back]");
  if (link) link.href = sessionStorage.getItem(LAST_LIST) ?? link.href;
}

addEventListener("DOMContentLoaded", () => {
  if (!byId("main")) return;
  // Reloading the result of a form, or going back to it, should not submit it again.
  const own = document.querySelector("[data-location]")?.dataset.location;
  if (own) history.replaceState(null, "", own);
  byId("theme").addEventListener("click", switchTheme);
  byId("show-keys").addEventListener("click", KEYS["?"]);
  byId("pause")?.addEventListener("click", ({ target }) => {
    paused = !paused;
    target.setAttribute("aria-pressed", paused);
  });
  document.addEventListener("keydown", onKey);
  document.addEventListener("click", pointBack);
  addEventListener("pageshow", rememberList);
  all("[data-selection]").forEach(followSelection);
  all("form.filters").forEach((form) => form.addEventListener("formdata", dropEmptyFields));
  keepUpdated();
  keepCounted();
});
