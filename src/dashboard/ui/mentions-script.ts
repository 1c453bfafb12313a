/**
 * Continues the search for mentions, by fetching the page behind its link and moving that page's
 * rows here. It stops at the oldest job, after a page of matches, or at an error, and a click on
 * the link starts it again. A hidden tab sends nothing.
 */
export const MENTIONS_SCRIPT = `
const mentions = document.querySelector("#mentions[data-follow]");
const countMentions = () => mentions.querySelectorAll("tbody tr").length;
const addMentions = async (link) => {
  const response = await fetch(link.href, { redirect: "manual", headers: { "x-live-refresh": "1" } });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const reach = page.querySelector(".reach");
  if (!reach) throw new Error(page.querySelector("#live") ? page.querySelector("main p").textContent : "Reload the page.");
  showZone(page);
  const rows = mentions.querySelector("tbody");
  if (rows) rows.append(...page.querySelectorAll("tbody tr"));
  else link.parentNode.before(...page.querySelectorAll("table"));
  const next = reach.querySelector("a");
  const none = countMentions() > 0 ? "" : next ? "None so far. " : "None found. ";
  link.parentNode.firstChild.replaceChildren(none, ...reach.firstChild.childNodes);
  if (next) link.href = next.href;
  else link.remove();
};
const searchMentions = async (link, isOnce) => {
  const wanted = countMentions() + Number(mentions.dataset.size);
  const alert = link.previousElementSibling;
  alert.textContent = "";
  link.ariaDisabled = "true";
  link.textContent = "Searching\\u2026";
  try {
    do {
      if (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
      await addMentions(link);
    } while (!isOnce && link.isConnected && countMentions() < wanted);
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
  searchMentions(link, mentions.dataset.follow === "once");
}
`;
