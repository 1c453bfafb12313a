/**
 * Continues the search for mentions, by fetching the page behind its link and moving that page's
 * rows here, except the exact matches. It stops at the oldest job, after a page of matches, or at an error, and a click on
 * the link starts it again. A hidden tab sends nothing.
 *
 * "Back" fetches the page anew. So the tab remembers where the matches were and where the last
 * request began, and repeats only those requests. It stores no payloads, and shows current states.
 */
export const MENTIONS_SCRIPT = `
const mentions = document.querySelector("#mentions[data-follow]");
const countMentions = () => mentions.querySelectorAll("tbody tr").length;
const mentionsKey = "drizzle-queue-mentions" + location.search;
const startOf = (link) => Number(new URL(link.href).searchParams.get("mentions")) || Infinity;
const addMentions = async (link) => {
  const start = startOf(link);
  const response = await fetch(link.href, { redirect: "manual", headers: { "x-live-refresh": "1" } });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const reach = page.querySelector(".reach");
  if (!reach) throw new Error(page.querySelector("#live") ? page.querySelector("main p").textContent : "Reload the page.");
  showZone(page);
  for (const row of page.querySelectorAll("tbody tr")) if (document.getElementById(row.id.replace("mention", "job"))) row.remove();
  const rows = mentions.querySelector("tbody");
  if (rows) rows.append(...page.querySelectorAll("tbody tr"));
  else link.parentNode.before(...page.querySelectorAll("table:has(tbody tr)"));
  const next = reach.querySelector("a");
  const none = countMentions() > 0 ? "" : (document.querySelector("tbody tr") ? "No others " : "None ") + (next ? "so far. " : "found. ");
  link.parentNode.firstChild.replaceChildren(none, ...reach.firstChild.childNodes);
  if (next) link.href = next.href;
  else link.remove();
  const starts = [...mentions.querySelectorAll("tbody tr")].map(({ id }) => Number(id.split("-")[1]) + 1);
  sessionStorage.setItem(mentionsKey, [...starts, next ? start : 1].sort((a, b) => b - a));
};
const searchMentions = async (link, isOnce, earlierStarts = []) => {
  const wanted = countMentions() + Number(mentions.dataset.size);
  const alert = link.previousElementSibling;
  alert.textContent = "";
  link.ariaDisabled = "true";
  link.textContent = "Searching\\u2026";
  try {
    let isRestoring;
    do {
      if (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
      await addMentions(link);
      const start = link.isConnected && earlierStarts.find((each) => each <= startOf(link));
      if (start) link.href = link.href.replace(/\\d+$/, start);
      isRestoring = Boolean(start);
    } while (isRestoring || (!isOnce && link.isConnected && countMentions() < wanted));
    link.textContent = "Search further";
  } catch (error) {
    alert.textContent = "The search stopped. " + error.message;
    link.textContent = "Try again";
  }
  link.ariaDisabled = null;
};
if (mentions) {
  const link = mentions.querySelector("[rel=next]");
  link.onclick = (event) => {
    event.preventDefault();
    if (!link.ariaDisabled) searchMentions(link, false);
  };
  const isBack = performance.getEntriesByType("navigation")[0]?.type === "back_forward";
  const earlierStarts = isBack ? sessionStorage.getItem(mentionsKey)?.split(",").map(Number) : [];
  searchMentions(link, mentions.dataset.follow === "once", earlierStarts);
}
`;
