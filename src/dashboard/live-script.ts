/**
 * The script of a page. If "Live" is ticked, it reads the page again every ten seconds, and changes only what differs. So
 * what is unfolded, focused or scrolled stays. A button or a box with another value is a new one, so that no focus or tick
 * passes to another action or job. While the page is hidden it does nothing at all, not even wait: an idle database may go
 * to sleep.
 *
 * The page of a job says in `data-live` after how many seconds it is read again, and is live unless the reader says
 * otherwise. Any other page is left alone while somebody is using it. If two answers in a row take longer than 0.2 s, the
 * pause grows in proportion. A text or a log that is scrolled to its end follows what is added.
 *
 * It is a text that runs in the browser, so no build step touches it.
 */
export const REFRESH_SCRIPT = `
const label = document.querySelector("#live");
const box = label.firstElementChild;
const main = document.querySelector("main");
const ownSeconds = () => main.querySelector("[data-live]")?.dataset.live;
const address = new URL(location);
address.searchParams.delete("told");
history.replaceState(null, "", address);
const showBox = () => {
  label.hidden = ownSeconds() === "0";
  box.checked = !label.hidden && (sessionStorage.getItem("live") ?? (ownSeconds() ? "on" : "off")) === "on";
};
const keyOf = (node) =>
  node.attributes && node.nodeName + node.getAttribute("value") + (node.id || (node.matches("details") ? "" : node.classList[0]));
const patch = (old, next) => {
  if (old.nodeName === "DETAILS") next.open = old.open || (next.open && old.className !== next.className);
  if (old.isEqualNode(next)) return;
  const follows = old.matches("#output pre, .log") && old.scrollHeight - old.scrollTop - old.clientHeight < 2;
  for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const left = new Map();
  for (const node of old.childNodes) left.get(keyOf(node))?.push(node) ?? left.set(keyOf(node), [node]);
  const pairs = [...next.childNodes].map((node) => [keyOf(node) && left.get(keyOf(node))?.shift(), node]);
  for (const node of [...left.values()].flat()) node.remove();
  let place = old.firstChild;
  for (const [kept, node] of pairs) {
    if (kept) patch(kept, node);
    if (kept && kept === place) place = place.nextSibling;
    else old.insertBefore(kept ?? node, place);
  }
  if (follows) old.scrollTop = old.scrollHeight;
};
const isInSight = (element) => {
  const { top, bottom } = element.getBoundingClientRect();
  return bottom > 0 && top < innerHeight;
};
const isInUse = () =>
  !getSelection().isCollapsed ||
  (!ownSeconds() && (main.matches(":focus-within") || main.querySelector("input:checked, details[open]")));
const refresh = async () => {
  if (isInUse()) return;
  const asked = new URL(address);
  const rows = [...main.querySelectorAll("li[id^=row]")];
  const kept = new Set([...rows.filter(isInSight), ...rows.filter((row) => row.firstChild.open)]);
  if (kept.size > 0) asked.searchParams.set("keep", [...kept].slice(0, 100).map(({ id }) => id));
  const response = await fetch(asked, { redirect: "manual" });
  if (response.status >= 500) throw new Error();
  const next = new DOMParser().parseFromString(await response.text(), "text/html");
  if (!next.querySelector("#live")) return location.reload();
  if (isInUse()) return;
  document.title = next.title;
  const notice = ownSeconds() && main.querySelector(".notice");
  if (notice) next.querySelector("main").prepend(notice.cloneNode(true));
  const anchor = scrollY > 0 && [...main.querySelectorAll("li[id^=row], details[id]")].find(isInSight);
  const top = anchor && anchor.getBoundingClientRect().top;
  patch(main, next.querySelector("main"));
  if (anchor?.isConnected) scrollBy(0, anchor.getBoundingClientRect().top - top);
  showBox();
};
const pauseMs = () => 1000 * (ownSeconds() ?? 10);
let timer;
let isBusy = false;
let tookBeforeMs = 0;
let dueMs = performance.now() + pauseMs();
const wait = () => {
  clearTimeout(timer);
  if (box.checked && !document.hidden && !isBusy) timer = setTimeout(again, dueMs - performance.now());
};
const again = async () => {
  const startMs = performance.now();
  isBusy = true;
  label.classList.toggle("lost", await refresh().then(() => false, () => true));
  isBusy = false;
  const tookMs = performance.now() - startMs;
  dueMs = performance.now() + pauseMs() * Math.max(1, Math.min(tookMs, tookBeforeMs) / 200);
  tookBeforeMs = tookMs;
  wait();
};
box.onchange = () => {
  sessionStorage.setItem("live", box.checked ? "on" : "off");
  wait();
};
document.addEventListener("visibilitychange", wait);
showBox();
wait();
`;
