// Progressive enhancement for the console: live updates, dialogs, copy buttons,
// chart cursors and keyboard shortcuts. The server renders all pages and regions,
// so every page and action also works without JavaScript.
const body = document.body;
const consoleLost = "The console is not responding. If it was restarted, open the new URL that it printed";

// ---- live regions ----------------------------------------------------------------------------

// targetOf returns a link's or form's URL. For a table row, it uses the first link.
function targetOf(node) {
  const element = node.nodeName === "TR" ? node.querySelector("a") : node;
  return element?.getAttribute?.("action") ?? element?.getAttribute?.("href") ?? "";
}

// morph patches old to match fresh, reusing unchanged elements to preserve focus,
// selection and animations. It never reuses a row or button for a different target,
// because the user may be about to click it.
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

// updateRegion replaces a region's content, restoring focus if the focused element moved.
export function updateRegion(region, html) {
  const focused = document.activeElement;
  morph(region, parse(html));
  if (focused !== document.activeElement && focused.isConnected) focused.focus({ preventScroll: true });
}

const parse = html => new DOMParser().parseFromString(`<body>${html}`, "text/html").body;

// showTab copies the headline to the tab's title and icon, so that an outage is
// visible from other tabs.
function showTab() {
  const headline = document.querySelector("[data-offline] .headline.lost") ?? document.getElementById("headline");
  const mark = headline?.querySelector("svg");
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

// markOffline flags the page as stale. An empty reason clears the flag.
function markOffline(reason) {
  body.toggleAttribute("data-offline", Boolean(reason));
  const text = document.querySelector("[data-lost]");
  if (text && reason) text.textContent = reason;
  showTab();
}

// expectNews flags the page as stale if the next event is late, for example because
// all members are hung.
let newsTimer;
function expectNews() {
  clearTimeout(newsTimer);
  newsTimer = setTimeout(() => {
    markOffline("No updates for 10 s");
    if (document.hidden) connectLater(60000);
  }, 10000);
}

// endUpdate follows each complete update. lost is why it failed, if it did.
function endUpdate(lost) {
  markOffline(lost);
  if (document.hidden) connectLater(10000);
  else expectNews();
}

// reload reloads the page unless the user is typing or has a dialog open, in which
// case the next update will retry.
function reload() {
  if (!dialog.open && !document.activeElement?.value) location.reload();
}

// connect subscribes to region updates. Browsers allow only six connections per host
// and each stream uses one, so a hidden tab disconnects. If its title shows the
// cluster's state, it comes back for a single update now and then.
let source, connectTimer;
function connectLater(delay) {
  source.close();
  clearTimeout(newsTimer);
  connectTimer = setTimeout(connect, delay);
}

function connect() {
  source?.close();
  clearTimeout(newsTimer);
  clearTimeout(connectTimer);
  if (document.hidden && !document.getElementById("answers") && !body.hasAttribute("data-reload")) return;
  source = new EventSource(body.dataset.liveUrl);
  expectNews();
  source.onmessage = e => {
    const { region, html } = JSON.parse(e.data), element = document.getElementById(region);
    if (!element) return reload(); // the layout changed, for example after initial setup
    if (region === "charts" && reading) return;
    updateRegion(element, html);
    if (region === "headline") showTab();
  };
  source.addEventListener("seen", () => {
    if (body.hasAttribute("data-reload")) location.reload(); // replace the error page now that the console has recovered
    endUpdate("");
  });
  source.addEventListener("lost", e => endUpdate(JSON.parse(e.data)));
  source.onerror = () => {
    markOffline(consoleLost);
    connectLater(3000);
  };
}

// ---- dialogs ---------------------------------------------------------------------------------

const dialog = document.createElement("dialog");
body.append(dialog);

// getPart fetches a page's content without the surrounding layout.
async function getPart(url, signal) {
  const address = new URL(url, location);
  address.searchParams.set("part", "dialog");
  const reply = await fetch(address, { signal });
  if (!reply.headers.get("Content-Type")?.startsWith("text/html")) throw new Error("the login has ended");
  return reply.text();
}

// addressOf returns a dialog's URL with the form's current values. If forget is set,
// it omits hidden fields, which hold the state that the last preview was based on.
function addressOf(form, forget) {
  const address = new URL(form.getAttribute("action"), location);
  for (const { name, value, type } of form.elements) {
    if (name && type !== "submit" && !(forget && type === "hidden")) address.searchParams.set(name, value);
  }
  return address;
}

async function openDialog(url) {
  const html = await whileWaiting(getPart(url)).catch(() => "");
  if (!html) return showStatus(consoleLost + ".");
  dialog.innerHTML = html;
  if (!dialog.open) dialog.showModal();
  const first = dialog.querySelector("input:not([type=hidden]), select, button"); // never the submit button
  first?.focus();
  first?.select?.();
}

// updatePreview refreshes a dialog after an edit, then re-enables its submit button.
// It only replaces data-fresh elements, so that inputs keep their text and focus.
let preview = new AbortController();
async function updatePreview(form) {
  const { signal } = preview = new AbortController(), text = await getPart(addressOf(form), signal).catch(() => "");
  if (signal.aborted) return; // superseded by a later edit
  const fresh = parse(text || consoleLost + "."), parts = fresh.querySelectorAll("[data-fresh]");
  if (!parts.length) return showError(form, (fresh.querySelector("[data-refusal]") ?? fresh).textContent.trim());
  showError(form, "");
  form.querySelectorAll("[data-fresh]").forEach((element, i) => morph(element, parts[i]));
  const { textContent, className, disabled } = fresh.querySelector("[data-go]");
  Object.assign(form.querySelector("[data-go]"), { textContent, className, disabled });
  form.elements.version.value ||= fresh.querySelector("[name=version]").value; // an earlier one is what the user read
}

function showError(form, text) {
  const element = form.querySelector("[data-error]");
  element.textContent = text;
  element.hidden = !text;
  if (text) element.scrollIntoView({ block: "nearest" });
}

let previewTimer;
document.addEventListener("input", e => {
  const form = e.target.closest("form[data-preview]");
  if (!form) return;
  preview.abort();
  if (!["reason", "confirm"].includes(e.target.name)) form.querySelector("[data-go]").disabled = true;
  clearTimeout(previewTimer);
  previewTimer = setTimeout(updatePreview, 150, form);
});

// A selection that's dragged past the dialog's edge also ends with a click on the backdrop.
let pressedBackdrop = false;
dialog.addEventListener("pointerdown", e => pressedBackdrop = e.target === dialog);
dialog.addEventListener("click", e => { if (e.target === dialog && pressedBackdrop || e.target.closest("[data-close]")) dialog.close(); });

const status = document.createElement("p");
status.className = "toast";
status.setAttribute("role", "status");
body.append(status);
let statusTimer;
function showStatus(text) {
  status.textContent = text;
  clearTimeout(statusTimer);
  statusTimer = setTimeout(() => status.textContent = "", Math.max(6000, 80 * text.length)); // allow time to read warnings
}

// whileWaiting returns a request's result, and says so if it's slow.
async function whileWaiting(request, form) {
  const show = text => form ? showError(form, text) : showStatus(text);
  const timer = setTimeout(show, 2000, "Waiting for the cluster…");
  try {
    return await request;
  } finally {
    clearTimeout(timer);
    show("");
  }
}

// Submit forms in the background, unless the form is a page of its own.
document.addEventListener("submit", async e => {
  const form = e.target;
  if (form.method !== "post" || form.closest(".alone")) return;
  e.preventDefault();
  const button = e.submitter, values = new URLSearchParams(new FormData(form, button));
  clearTimeout(previewTimer);
  preview.abort(); // a pending preview would re-enable the button
  if (button) button.disabled = true;
  try {
    const request = fetch(form.getAttribute("action"), { method: "POST", body: values, headers: { Accept: "text/plain" } });
    const inDialog = dialog.contains(form), reply = await whileWaiting(request, inDialog && form), text = await reply.text();
    if (inDialog && reply.status === 409) await openDialog(addressOf(form, true)); // the state has changed since the preview
    const shown = dialog.querySelector("form"); // null if the action is no longer possible
    if (inDialog && !reply.ok && shown) return showError(shown, text);
    if (inDialog) dialog.close();
    showStatus(text);
  } catch {
    const text = consoleLost + ". Check whether the change took effect before retrying.";
    if (dialog.contains(form)) showError(form, text); // the dialog covers the status
    else showStatus(text);
  } finally {
    if (button) button.disabled = false;
  }
});

// ---- clicks ----------------------------------------------------------------------------------

const storage = (() => { try { return localStorage; } catch { return {}; } })(); // the browser may deny access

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

// ---- charts: a shared cursor shows each chart's value for that minute --------------------------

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
