// The script of the console. The server renders every page and every region. This file only replaces the regions
// that have changed, opens dialogs, copies commands, reads charts and handles the keyboard. Without it, all pages
// and actions still work.
const body = document.body;

// ---- live regions ----------------------------------------------------------------------------

// targetOf returns what an element opens or changes. The target of a table row is that of its first link.
function targetOf(node) {
  const element = node.nodeName === "TR" ? node.querySelector("a") : node;
  return element?.getAttribute?.("action") ?? element?.getAttribute?.("href") ?? "";
}

// morph makes old like fresh, and keeps every element that did not change, so that focus, selection and
// animations stay. It never turns a row or button into one with another target, because the reader may be about
// to press it.
function morph(old, fresh) {
  const targets = new Set([...fresh.childNodes].map(targetOf));
  for (const a of [...old.childNodes]) if (!targets.has(targetOf(a))) a.remove();
  for (let i = 0; i < fresh.childNodes.length; i++) {
    const b = fresh.childNodes[i], target = targetOf(b);
    let a = old.childNodes[i];
    if (a && targetOf(a) !== target) {
      a = target && [...old.childNodes].slice(i).find(node => targetOf(node) === target) || b.cloneNode(true);
      old.insertBefore(a, old.childNodes[i]);
    }
    if (!a) old.append(b.cloneNode(true));
    else if (a.nodeName !== b.nodeName) a.replaceWith(b.cloneNode(true));
    else if (a.nodeType !== Node.ELEMENT_NODE) { if (a.data !== b.data) a.data = b.data; }
    else {
      for (const { name } of [...a.attributes]) if (!b.hasAttribute(name)) a.removeAttribute(name);
      for (const { name, value } of b.attributes) if (a.getAttribute(name) !== value) a.setAttribute(name, value);
      morph(a, b);
    }
  }
  while (old.childNodes.length > fresh.childNodes.length) old.lastChild.remove();
}

// updateRegion shows new content. An element that has moved keeps the focus.
export function updateRegion(region, html) {
  const focused = document.activeElement;
  morph(region, parse(html));
  if (focused !== document.activeElement && focused.isConnected) focused.focus({ preventScroll: true });
}

const parse = html => new DOMParser().parseFromString(`<body>${html}`, "text/html").body;

// showTab shows the headline in the tab of the browser, so that a tab among thirty shows an outage.
function showTab() {
  const headline = document.getElementById("headline"), mark = headline?.querySelector("svg");
  if (!mark) return;
  const icon = mark.cloneNode(true);
  icon.setAttribute("xmlns", "http://www.w3.org/2000/svg");
  icon.setAttribute("fill", getComputedStyle(mark).color);
  for (const cut of icon.querySelectorAll(".cut")) {
    for (const [name, value] of [["fill", "none"], ["stroke", "#fff"], ["stroke-width", "2"]]) cut.setAttribute(name, value);
  }
  for (const ring of icon.querySelectorAll(".ring")) {
    for (const [name, value] of [["fill", "none"], ["stroke", getComputedStyle(mark).color], ["stroke-width", "2"]]) ring.setAttribute(name, value);
  }
  const href = "data:image/svg+xml," + encodeURIComponent(icon.outerHTML), link = document.querySelector("link[rel=icon]");
  if (link.href !== href) link.href = href;
  document.title = `${headline.textContent.trim()} · ${document.querySelector(".brand").textContent.trim()}`;
}

// markOffline tells the reader that the page is out of date. An empty reason ends that.
function markOffline(reason) {
  if (!reason) return body.removeAttribute("data-offline");
  body.setAttribute("data-offline", "");
  const text = document.querySelector("[data-lost]");
  if (text) text.textContent = reason;
}

// expectNews marks the page if the next event is late, for example because all members hang.
let newsTimer;
function expectNews() {
  clearTimeout(newsTimer);
  newsTimer = setTimeout(() => markOffline("No updates for 10 s"), 10000);
}

// reload loads the page again, unless the reader is typing or has opened a dialog. The next change tries it again.
function reload() {
  if (!dialog.open && !document.activeElement?.value) location.reload();
}

// connect receives the regions that change. A browser has at most six connections to the console, and each stream
// needs one. So a hidden tab has a stream only if its title shows the headline.
let source;
function connect() {
  source?.close();
  clearTimeout(newsTimer);
  if (document.hidden && !document.getElementById("headline")) return;
  source = new EventSource(body.dataset.liveUrl);
  expectNews();
  source.onmessage = e => {
    const { region, html } = JSON.parse(e.data), element = document.getElementById(region);
    if (!element) return reload(); // the page has other regions now, for example after the first steps
    if (region === "charts" && reading) return;
    updateRegion(element, html);
    if (region === "headline") showTab();
  };
  source.addEventListener("seen", () => {
    if (body.hasAttribute("data-reload")) location.reload(); // this page was an error message
    markOffline("");
    expectNews();
  });
  source.addEventListener("lost", e => { markOffline(JSON.parse(e.data)); expectNews(); });
  source.onerror = () => {
    markOffline("The console is not responding");
    if (source.readyState === EventSource.CLOSED) setTimeout(connect, 3000); // else the browser connects again itself
  };
}

// ---- dialogs ---------------------------------------------------------------------------------

const dialog = document.createElement("dialog");
body.append(dialog);

// getPart returns the content of a page without its frame.
async function getPart(url, signal) {
  const address = new URL(url, location);
  address.searchParams.set("part", "dialog");
  const reply = await fetch(address, { signal });
  return reply.text();
}

// addressOf returns the address of a dialog with the present values. To forget the state that the old preview was
// made for, it leaves out hidden values.
function addressOf(form, forget) {
  const address = new URL(form.getAttribute("action"), location);
  for (const { name, value, type } of form.elements) {
    if (name && type !== "submit" && !(forget && type === "hidden")) address.searchParams.set(name, value);
  }
  return address;
}

async function openDialog(url) {
  dialog.innerHTML = await getPart(url);
  if (!dialog.open) dialog.showModal();
  dialog.querySelector("input:not([type=hidden]), select, button")?.focus(); // never the button that makes the change
}

// updatePreview loads the dialog again after a value has changed. It replaces only the elements with data-fresh, so
// that the input fields keep their text and focus. The button works again when the preview shows the present values.
let preview = new AbortController();
async function updatePreview(form) {
  const { signal } = preview = new AbortController(), text = await getPart(addressOf(form), signal).catch(() => "");
  if (signal.aborted) return; // a value has changed meanwhile
  const fresh = parse(text || "The console is not responding."), parts = fresh.querySelectorAll("[data-fresh]");
  if (!parts.length) return showError(form, (fresh.querySelector(".reply") ?? fresh).textContent.trim());
  showError(form, "");
  form.querySelectorAll("[data-fresh]").forEach((element, i) => morph(element, parts[i]));
  const button = form.querySelector("[data-go]"), { textContent, className } = fresh.querySelector("[data-go]");
  Object.assign(button, { textContent, className });
  button.disabled = false;
}

function showError(form, text) {
  const element = form.querySelector("[data-error]");
  element.textContent = text;
  element.hidden = !text;
}

let previewTimer;
document.addEventListener("input", e => {
  const form = e.target.closest("form[data-preview]");
  if (!form) return;
  preview.abort();
  if (!["reason", "consent"].includes(e.target.name)) form.querySelector("[data-go]").disabled = true;
  clearTimeout(previewTimer);
  previewTimer = setTimeout(updatePreview, 150, form);
});
dialog.addEventListener("click", e => { if (e.target === dialog || e.target.closest("[data-close]")) dialog.close(); });

const status = document.createElement("p");
status.className = "toast";
status.setAttribute("role", "status");
body.append(status);
let statusTimer;
function showStatus(text) {
  status.textContent = text;
  clearTimeout(statusTimer);
  statusTimer = setTimeout(() => status.textContent = "", 6000);
}

// Forms are sent without leaving the page, unless the page consists of the form.
document.addEventListener("submit", async e => {
  const form = e.target;
  if (form.method !== "post" || form.closest(".alone")) return;
  e.preventDefault();
  const button = e.submitter, values = new URLSearchParams(new FormData(form, button));
  clearTimeout(previewTimer);
  preview.abort(); // it would enable the button
  if (button) button.disabled = true;
  try {
    const reply = await fetch(form.getAttribute("action"), { method: "POST", body: values, headers: { Accept: "text/plain" } });
    const text = await reply.text(), inDialog = dialog.contains(form);
    if (inDialog && reply.status === 409) await openDialog(addressOf(form, true)); // the state has changed since the preview
    if (inDialog && !reply.ok) return showError(dialog.querySelector("form"), text);
    if (inDialog) dialog.close();
    showStatus(text);
  } catch {
    showStatus("The console is not responding. Check whether the change took effect before retrying.");
  } finally {
    if (button) button.disabled = false;
  }
});

// ---- clicks ----------------------------------------------------------------------------------

const storage = (() => { try { return localStorage; } catch { return {}; } })(); // a browser may forbid it

async function copyText(button) {
  const text = button.dataset.copy;
  await navigator.clipboard.writeText(text);
  showStatus("Copied: " + text.split("\n")[0]);
}

function switchTheme() {
  const root = document.documentElement, dark = matchMedia("(prefers-color-scheme: dark)").matches;
  const now = root.dataset.theme || (dark ? "dark" : "light");
  storage.theme = root.dataset.theme = now === "dark" ? "light" : "dark";
}

document.addEventListener("click", e => {
  const link = e.target.closest("[data-dialog]"), copy = e.target.closest("[data-copy]"), row = e.target.closest("[data-row]");
  if (link && !e.ctrlKey && !e.metaKey) { e.preventDefault(); openDialog(link.href); }
  if (copy) copyText(copy);
  if (e.target.closest("[data-theme-switch]")) switchTheme();
  if (row && !e.target.closest("a, button, form") && !String(getSelection())) row.querySelector("a").click();
});
if (storage.theme) document.documentElement.dataset.theme = storage.theme;

// ---- charts: one cursor for all, with the values of that minute --------------------------------

let reading = false;
const number = value => value >= 10 || Number.isInteger(value) ? Math.round(value).toLocaleString("en-US") : value.toFixed(1);

function readCharts(share) {
  for (const chart of document.querySelectorAll(".chart")) {
    const plot = chart.querySelector(".plot"), now = chart.querySelector("[data-now]"), values = chart.dataset.values.split(" ");
    const i = Math.round(share * (values.length - 1)), value = values[i];
    let cursor = plot.querySelector("line.cursor");
    if (!cursor) {
      cursor = plot.querySelector("svg").appendChild(document.createElementNS("http://www.w3.org/2000/svg", "line"));
      cursor.classList.add("cursor");
      cursor.setAttribute("y2", "100");
    }
    cursor.setAttribute("x1", i);
    cursor.setAttribute("x2", i);
    now.firstChild.data = value === "-" ? "–" : number(+value);
    const minute = +chart.dataset.start + i, digits = n => String(n).padStart(2, "0");
    now.lastChild.textContent = ` at ${digits(Math.floor(minute / 60) % 24)}:${digits(minute % 60)}`;
  }
}

function endReading() {
  reading = false;
  for (const chart of document.querySelectorAll(".chart")) {
    const now = chart.querySelector("[data-now]");
    chart.querySelector("line.cursor")?.remove();
    now.firstChild.data = chart.dataset.caption;
    now.lastChild.textContent = " " + chart.dataset.unit;
  }
}

document.addEventListener("pointermove", e => {
  const plot = e.target.closest?.(".plot");
  if (!plot) { if (reading) endReading(); return; }
  reading = true;
  const box = plot.getBoundingClientRect();
  readCharts(Math.max(0, Math.min(1, (e.clientX - box.left) / box.width)));
});

// ---- keyboard --------------------------------------------------------------------------------

const pages = { o: "/", q: "/queues", m: "/messages", d: "/databases", r: "/requests", s: "/settings" };
let prefixTime = 0; // when "g" was pressed
document.addEventListener("keydown", e => {
  if (e.ctrlKey || e.metaKey || e.altKey || dialog.open || e.target.matches("input, select, textarea")) return;
  const rows = [...document.querySelectorAll("[data-row] a")], at = rows.indexOf(document.activeElement);
  if (Date.now() - prefixTime < 1000 && e.key in pages) document.querySelector(`.nav a[href$="${pages[e.key]}"]`)?.click();
  else if (e.key === "/") { e.preventDefault(); [...document.querySelectorAll("input[type=search]")].findLast(field => field.offsetParent)?.focus(); }
  else if (e.key === "?") document.querySelector("footer [data-dialog]").click();
  else if (e.key === "j") rows[Math.min(rows.length - 1, at + 1)]?.focus();
  else if (e.key === "k") rows[Math.max(0, at - 1)]?.focus();
  prefixTime = e.key === "g" ? Date.now() : 0;
});

showTab();
connect();
document.addEventListener("visibilitychange", connect);
