import type { DefaultTheme } from "vitepress";
import { readPage } from "../../test/docs/pages.js";
import { GUIDE, type ManualPage, manualPages } from "../assistants/manual.js";
import { linkedPath, pageLink } from "./contents.js";

export const API_CONTENTS = "docs/api/README.md";

/** Builds the sidebar from the contents. A group of topics opens when it has the current page. */
export function sidebar(): DefaultTheme.SidebarItem[] {
  const pages = manualPages();
  const itemsOf = (name: string): DefaultTheme.SidebarItem[] =>
    pages.filter(({ group }) => group === name).map(sidebarItem);
  const topics = [...new Set(pages.map(({ group }) => group))].filter((name) => name !== GUIDE);
  return [
    { text: GUIDE, items: [{ text: "Overview", link: pageLink("README.md") }, ...itemsOf(GUIDE)] },
    {
      text: "Topics",
      items: topics.map((text) => ({ text, collapsed: true, items: itemsOf(text) })),
    },
  ];
}

function sidebarItem({ title, path }: ManualPage): DefaultTheme.SidebarItem {
  const item = { text: title.replaceAll("`", ""), link: pageLink(path) };
  return path === API_CONTENTS ? { ...item, collapsed: true, items: entryPoints() } : item;
}

/** The API's table of contents has a heading for each entry point, which links to its page. */
const entryPoints = (): DefaultTheme.SidebarItem[] =>
  [...readPage(API_CONTENTS).text.matchAll(/^## \[(.+)\]\((.+)\)$/gm)].map(
    ([, text = "", target = ""]) => ({ text, link: pageLink(linkedPath(API_CONTENTS, target)) }),
  );
