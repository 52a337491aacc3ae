// The theme switch, live refresh, and help with forms, tables and secrets. Every page also works without this script.
"use strict";

const REFRESH_MS = 5000;
const TIMEOUT_MS = 20000;
// After a slow refresh, wait this many times as long as it took, so that an open page costs the server little.
const PAUSE_FACTOR = 40;
const PAUSE_MS_MAX = 60000;
// A page that is older than this says so, whatever the cause: a slow server, a hidden tab or a laptop that slept.
const AGE_MS_MAX = 15000;
// The server gives up on an action before this, so only a submission that the user has stopped lasts longer.
const SUBMIT_MS_MAX = 35000;
const REGIONS = "[data-live], [data-follows]";
const root = document.documentElement;
// When the live regions were last all current, and why they have not been since.
let currentTime = Date.now();
let obstacle = "";

function storedTheme(theme) {
  try {
    if (theme) localStorage.setItem("theme", theme);
    return localStorage.getItem("theme");
  } catch {
    return theme;  // The browser blocks storage.
  }
}

function setUpTheme() {
  const button = document.getElementById("theme");
  const system = matchMedia("(prefers-color-scheme: dark)");
  const isDark = () => (root.dataset.theme ? root.dataset.theme === "dark" : system.matches);
  const label = () => { button.textContent = isDark() ? "Light theme" : "Dark theme"; };
  button.addEventListener("click", () => {
    root.dataset.theme = storedTheme(isDark() ? "light" : "dark");
    label();
  });
  system.addEventListener("change", label);
  label();
  button.hidden = false;
}

// On a narrow screen a cell shows the heading of its column.
function labelCells(page) {
  for (const table of page.querySelectorAll(".table table")) {
    const labels = [...table.tHead.rows[0].cells].map((each) => each.textContent.trim());
    for (const row of table.tBodies[0].rows) {
      let column = 0;
      for (const cell of row.cells) {
        const isLabelled = cell.colSpan === 1 && cell.textContent.trim() && !cell.querySelector(".button");
        if (isLabelled) cell.dataset.label = labels[column];
        column += cell.colSpan;
      }
    }
    table.classList.add("labelled");
  }
}

// A change would spoil the user's click, or the text that they are about to copy.
function isInUse(region) {
  const selection = getSelection();
  const isSelected = !selection.isCollapsed && selection.containsNode(region, true);
  return isSelected || region.querySelector(":active");
}

// What makes a focusable element the same one. A focused button must never turn into that of another row.
function identityOf(node) {
  const name = node.nodeName === "BUTTON" ? node.textContent : node.getAttribute?.("aria-label");
  return [node.nodeName, node.getAttribute?.("href"), name].join(" ");
}

// Change only what differs, so that the focus and the scroll positions stay.
function patch(shown, fresh) {
  if (shown.isEqualNode(fresh)) return;
  if (shown.nodeType !== Node.ELEMENT_NODE || identityOf(shown) !== identityOf(fresh)) {
    shown.replaceWith(fresh);
    return;
  }
  for (const name of shown.getAttributeNames()) if (!fresh.hasAttribute(name)) shown.removeAttribute(name);
  for (const { name, value } of fresh.attributes) shown.setAttribute(name, value);
  const children = [...shown.childNodes];
  const freshChildren = [...fresh.childNodes];
  freshChildren.forEach((each, index) => (children[index] ? patch(children[index], each) : shown.append(each)));
  for (const each of children.slice(freshChildren.length)) each.remove();
}

function update(region, fresh) {
  const focused = region.contains(document.activeElement) ? document.activeElement : null;
  region.removeAttribute("data-paused");
  if (isInUse(region) && !region.isEqualNode(fresh)) {
    region.setAttribute("data-paused", "");
    return;
  }
  patch(region, fresh);
  if (!focused || focused.isConnected) return;
  // Its row has moved. If it is gone, the browser goes on from its place at the next Tab.
  const candidates = [...region.querySelectorAll("a, button, [tabindex]")];
  candidates.find((each) => identityOf(each) === identityOf(focused))?.focus({ preventScroll: true });
}

function showAge() {
  const notice = document.getElementById("stale");
  const time = new Date(currentTime).toLocaleTimeString();
  const text = `Out of date: this page shows the state at ${time}. ${obstacle || "A refresh is due."}`;
  notice.hidden = !obstacle && Date.now() - currentTime <= AGE_MS_MAX;
  // A screen reader reads the notice at each change.
  if (notice.textContent !== text) notice.textContent = text;
}

function refresh(clock) {
  if (document.hidden) {
    document.addEventListener("visibilitychange", () => refresh(clock), { once: true });
    return;
  }
  const began = Date.now();
  const request = new XMLHttpRequest();
  request.open("GET", location.href);
  request.setRequestHeader("X-Refresh", "1");
  request.responseType = "document";
  request.timeout = TIMEOUT_MS;
  request.addEventListener("loadend", () => {
    const fresh = request.status === 200 ? request.response : null;
    const regions = [...document.querySelectorAll(REGIONS)];
    if (!fresh) {
      const error = request.response?.querySelector("[role=alert] strong")?.textContent;
      obstacle = `It could not be refreshed. ${error ?? "The server does not answer."}`;
    } else if (regions.some((each) => !fresh.getElementById(each.id))) {
      // It has become another page, such as the sign-in form.
      location.reload();
      return;
    } else {
      const isFinal = !fresh.querySelector("[data-live]");
      labelCells(fresh);
      for (const each of regions) update(each, fresh.getElementById(each.id));
      obstacle = document.querySelector("[data-paused]") ? "The dashed part is paused while you select in it." : "";
      if (!obstacle) currentTime = Date.now();
      if (!obstacle && isFinal) {
        clearInterval(clock);
        showAge();
        return;
      }
    }
    showAge();
    const pause = fresh ? PAUSE_FACTOR * (Date.now() - began) : 0;
    setTimeout(refresh, Math.min(Math.max(REFRESH_MS, pause), PAUSE_MS_MAX), clock);
  });
  request.send();
}

// A second submission would replace the answer to the first, which may show a secret only once.
function submitOnce(form) {
  let submittedTime = 0;
  form.addEventListener("submit", (event) => {
    if (Date.now() - submittedTime < SUBMIT_MS_MAX) event.preventDefault();
    else submittedTime = Date.now();
  });
  // The second half of a double click may land on the next page, and would confirm a plan that nobody has read.
  form.addEventListener("click", (event) => {
    if (event.detail > 1 && event.target.closest("button")) event.preventDefault();
  });
  addEventListener("pageshow", () => { submittedTime = 0; });
}

// The server does not read a larger form, so it could not show again what was typed.
function limitSize(form) {
  form.addEventListener("input", () => {
    const fields = [...form.querySelectorAll("input:not([type=hidden]), textarea")];
    for (const each of fields) each.setCustomValidity("");
    if (new URLSearchParams(new FormData(form)).toString().length <= Number(form.dataset.bytesMax)) return;
    const longest = fields.sort((one, other) => other.value.length - one.value.length)[0];
    longest.setCustomValidity("This is too long for the console. Shorten it, or use the command line.");
  });
}

function setUpCopy(button) {
  const source = document.getElementById(button.dataset.copies);
  button.addEventListener("click", async () => {
    try {
      await navigator.clipboard.writeText(source.textContent);
      button.nextElementSibling.textContent = "Copied.";
    } catch {
      // Browsers keep the clipboard from a page without TLS, and a user may deny it.
      getSelection().selectAllChildren(source);
      button.nextElementSibling.textContent = "It is selected. Press Ctrl+C or ⌘C.";
    }
  });
  button.hidden = false;
}

function focusSearch(event) {
  const search = document.getElementById("search");
  if (event.key !== "/" || !search || event.target.closest("input, textarea, select")) return;
  event.preventDefault();
  search.focus();
}

// Before the first paint, so that the page does not flash in the other theme.
if (storedTheme()) root.dataset.theme = storedTheme();

document.addEventListener("DOMContentLoaded", () => {
  setUpTheme();
  labelCells(document);
  document.querySelectorAll("form[method=post]").forEach(submitOnce);
  document.querySelectorAll("form[data-bytes-max]").forEach(limitSize);
  document.querySelectorAll("[data-copies]").forEach(setUpCopy);
  document.addEventListener("keydown", focusSearch);
  if (document.querySelector("[data-live]")) setTimeout(refresh, REFRESH_MS, setInterval(showAge, 1000));
});
