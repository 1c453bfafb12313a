import { MENTIONS_SCRIPT } from "./mentions-script.js";
import { ZONE_SCRIPT } from "./zone-script.js";

/**
 * The auto-refresh script. While "Live" is checked, it refetches the page every ten seconds and
 * patches the DOM, preserving expanded sections, focus and scroll positions. A button or checkbox
 * whose value changed is replaced, and a button whose form changed loses focus, so neither focus
 * nor a selection moves to another action or job.
 *
 * Refreshes pause while jobs or text are selected, and in a hidden tab, so that an idle database
 * can sleep. Whenever a page is paused or late, or its refresh has failed, it says so.
 *
 * A form that is being edited stays whole, with the hidden fields that detect a colleague's change.
 * So does an element for which the server sends only a placeholder with `data-keep`.
 *
 * A page that sets its own interval in `data-live` is live by default. If two consecutive
 * responses take longer than 0.2 s, the interval grows in proportion.
 * Output or a log that is scrolled to the bottom follows new content.
 *
 * A refresh sends back the last action's result, so that its messages stay, and the queues' earlier
 * counts, for their trend. "Measure" turns "Live" on.
 *
 * A page's age counts from its request, or from the earlier start of a reading that tabs share.
 *
 * Chromium restores a page on "Back", in spite of `no-store`. Even without "Live", it then refreshes
 * until it is current, without its old result, and from a reading that no other tab has begun. A
 * submitted limit form is cleared, so that it is refreshed too. The response to a POST is left alone.
 *
 * A submitted form's token is kept in the history entry, since "Back" fetches a page with a new
 * one. The second click of a double click is ignored: it would hide the first one's result, or hit
 * a button of the next page.
 *
 * The script is a string, so that no build step transforms it.
 */
export const REFRESH_SCRIPT = `
const label = document.querySelector("#live");
const checkbox = label.firstElementChild;
const main = document.querySelector("main");
const warning = document.querySelector("#not-live p");
const pageIntervalSeconds = () => document.querySelector("[data-live]")?.dataset.live;
let loadedUrl = location.href;
const address = new URL(location);
address.searchParams.delete("told");
const [load] = performance.getEntriesByType("navigation");
let token = load?.type === "back_forward" ? history.state : null;
history.replaceState(token, "", address);
let submitted;
addEventListener("submit", ({ target }) => {
  const { once } = (submitted = target);
  if (once) history.replaceState((once.value = token ??= once.value), "");
});
addEventListener("click", (event) => {
  if (event.detail > 1 && event.target.closest("button")) event.preventDefault();
});
const updateCheckbox = () => {
  label.hidden = pageIntervalSeconds() === "0";
  checkbox.checked = !label.hidden && (sessionStorage.getItem("live") ?? (pageIntervalSeconds() ? "on" : "off")) === "on";
};
const rowName = (node) => node.cells?.[0]?.firstChild?.textContent;
const nodeKey = (node) =>
  node.attributes && node.nodeName + node.getAttribute("value") + (node.id || rowName(node) || (node.matches("details") ? "" : node.classList[0]));
const isBeingEdited = (field) =>
  /^(text|search|number)/.test(field.type) && (field === document.activeElement || field.value !== field.defaultValue);
const patch = (old, next) => {
  if (next.hasAttribute("data-keep")) return old.classList.add("kept");
  if (old.nodeName === "FORM" && [...old.elements].some(isBeingEdited)) return;
  if (old.nodeName === "DETAILS") next.open = old.open || (next.open && old.className !== next.className);
  if (old.isEqualNode(next)) return;
  const follows = old.matches("#output pre, .log") && old.scrollHeight - old.scrollTop - old.clientHeight < 2;
  for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const unmatched = new Map();
  for (const node of old.childNodes) unmatched.get(nodeKey(node))?.push(node) ?? unmatched.set(nodeKey(node), [node]);
  const pairs = [...next.childNodes].map((node) => [nodeKey(node) && unmatched.get(nodeKey(node))?.shift(), node]);
  for (const node of [...unmatched.values()].flat()) node.remove();
  let cursor = old.firstChild;
  for (const [kept, node] of pairs) {
    if (kept) patch(kept, node);
    if (kept && kept === cursor) cursor = cursor.nextSibling;
    else old.insertBefore(kept ?? node, cursor);
  }
  if (follows) old.scrollTop = old.scrollHeight;
};
const isInViewport = (element) => {
  const { top, bottom } = element.getBoundingClientRect();
  return bottom > 0 && top < innerHeight;
};
const pauseReason = () => {
  if (document.hidden) return "the tab is hidden";
  if (main.querySelector("tr input:checked")) return "jobs are selected";
  if (!getSelection().isCollapsed && getSelection().containsNode(main, true)) return "text is selected";
};
const formValues = (button) => String([...(button?.form?.elements ?? [])].map(({ name, value }) => name !== "once" && value));
let readAtMs = Date.now() - (load?.responseStart ?? 0);
let sharedAgeMs = 0;
let restoredAtMs = 0;
const isRestored = () => readAtMs < restoredAtMs;
const refresh = async () => {
  const requestedAtMs = Date.now();
  const url = new URL(loadedUrl);
  const rows = [...main.querySelectorAll("li[id^=row]")];
  const kept = new Set([...rows.filter(isInViewport), ...rows.filter((row) => row.firstChild.open)]);
  if (kept.size > 0) url.searchParams.set("keep", [...kept].slice(0, 100).map(({ id }) => id));
  const counts = main.querySelector("[data-counts]")?.dataset.counts;
  if (counts) url.searchParams.set("counts", counts);
  const shownAt = isRestored() ? "Infinity" : main.querySelector("[data-read-at]")?.dataset.readAt ?? "1";
  const response = await fetch(url, { redirect: "manual", headers: { "x-live-refresh": shownAt }, signal: AbortSignal.timeout(60000) });
  if (response.status >= 500) return "the server answers " + response.status;
  const next = new DOMParser().parseFromString(await response.text(), "text/html");
  if (!next.querySelector("#live")) return "reload, and sign in if asked";
  if (pauseReason()) return;
  showZone(next);
  document.title = next.title;
  const anchor = scrollY > 0 && [...main.querySelectorAll("li[id^=row], details[id]")].find(isInViewport);
  const top = anchor && anchor.getBoundingClientRect().top;
  const focused = main.querySelector("button:focus");
  const values = formValues(focused);
  patch(main, next.querySelector("main"));
  if (formValues(focused) !== values) focused.blur();
  if (anchor?.isConnected) scrollBy(0, anchor.getBoundingClientRect().top - top);
  sharedAgeMs = Number(main.querySelector("[data-age-ms]")?.dataset.ageMs ?? 0);
  readAtMs = requestedAtMs - sharedAgeMs;
  updateCheckbox();
};
const intervalMs = () => 1000 * (Number(pageIntervalSeconds()) || 10);
let timer;
let isBusy = false;
let previousTookMs = 0;
let dueMs = performance.now() + intervalMs();
let failure;
const showWarning = () => {
  const isLate = isRestored() || Date.now() - readAtMs > intervalMs() + Math.min(sharedAgeMs, intervalMs()) + 3000;
  const reason = (checkbox.checked || isRestored()) && (pauseReason() || failure || (isLate && "waiting for the server"));
  const [time, text] = warning.children;
  const readAt = new Date(readAtMs).toJSON();
  if (reason && (time.dateTime !== readAt || text.textContent !== reason)) {
    time.dateTime = readAt;
    time.textContent = time.dateTime.slice(11, 19) + " UTC";
    text.textContent = reason;
    showZone(warning);
  }
  warning.hidden = !reason;
};
const schedulePoll = () => {
  clearTimeout(timer);
  if ((checkbox.checked || isRestored()) && !pauseReason() && !isBusy) timer = setTimeout(poll, dueMs - performance.now());
  showWarning();
};
const poll = async () => {
  const startMs = performance.now();
  isBusy = true;
  failure = await refresh().catch(() => "the server does not answer");
  label.classList.toggle("lost", Boolean(failure));
  isBusy = false;
  const tookMs = performance.now() - startMs;
  dueMs = performance.now() + intervalMs() * Math.max(1, Math.min(tookMs, previousTookMs) / 200);
  previousTookMs = tookMs;
  schedulePoll();
};
addEventListener("pageshow", ({ persisted }) => {
  if (!persisted || document.body.dataset.live) return;
  if (submitted?.matches(".limit-form")) {
    submitted.reset();
    document.activeElement?.blur();
  }
  submitted = undefined;
  [loadedUrl, restoredAtMs, dueMs] = [address, Date.now(), 0];
  schedulePoll();
});
checkbox.onchange = () => {
  sessionStorage.setItem("live", checkbox.checked ? "on" : "off");
  schedulePoll();
};
main.addEventListener("click", (event) => {
  if (!event.target.matches(".measure")) return;
  event.preventDefault();
  event.target.blur();
  dueMs = 0;
  checkbox.checked = true;
  checkbox.onchange();
});
for (const type of ["visibilitychange", "selectionchange", "change"]) document.addEventListener(type, schedulePoll);
setInterval(showWarning, 1000);
${ZONE_SCRIPT}${MENTIONS_SCRIPT}
updateCheckbox();
schedulePoll();`;
