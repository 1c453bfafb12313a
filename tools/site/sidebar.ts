import type { DefaultTheme } from "vitepress";
import { readPage } from "../../test/docs/pages.js";
import { type ManualPage, manualPages } from "../assistants/manual.js";
import { linkedPath, pageLink } from "./contents.js";

export const API_CONTENTS = "docs/api/README.md";

/** Builds the sidebar from the manual's contents. A group opens when it has the current page. */
export function sidebar(): DefaultTheme.SidebarItem[] {
  const pages = manualPages();
  return [...new Set(pages.map(({ group }) => group))].map((text, index) => ({
    text,
    collapsed: index > 0,
    items: pages.filter(({ group }) => group === text).map(sidebarItem),
  }));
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
