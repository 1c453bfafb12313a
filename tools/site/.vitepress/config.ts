import { fileURLToPath } from "node:url";
import { defineConfig, type Plugin } from "vitepress";
import { projectFolder, readPage } from "../../../test/docs/pages.js";
import { CONTENTS_PATH, manualPages } from "../../assistants/manual.js";
import { checkLinks } from "../check-links.js";
import { everythingExcept, isMarkdown, pageLink, SOURCE_TEMPLATE, sitePaths } from "../contents.js";
import { markdown } from "../markdown.js";
import { search } from "../search.js";
import { API_CONTENTS, sidebar } from "../sidebar.js";

const { name, description, version } = JSON.parse(readPage("package.json").text) as Readonly<
  Record<"name" | "description" | "version", string>
>;

const manual = manualPages().map(({ path }) => path);

/** Compiled pages import Vue, which is installed here and not beside their Markdown. */
const resolveVue: Plugin = {
  name: "resolve-vue",
  enforce: "pre",
  resolveId(id, _importer, { ssr }) {
    return ssr === true && /^vue($|\/)/.test(id) ? { id, external: true } : null;
  },
};

export default defineConfig({
  title: name,
  description,
  srcDir: projectFolder,
  srcExclude: [...everythingExcept([...sitePaths().filter(isMarkdown), SOURCE_TEMPLATE])],
  outDir: fileURLToPath(new URL("../dist", import.meta.url)),
  rewrites: (path) => (path === "README.md" ? "index.md" : path.replace(/^tools\/site\//, "")),
  metaChunk: true,
  // Keeps browsers from requesting a favicon, which the project does not have.
  head: [["link", { rel: "icon", href: "data:," }]],
  markdown,
  vite: { plugins: [resolveVue] },
  themeConfig: {
    nav: [
      { text: "Manual", link: pageLink(CONTENTS_PATH) },
      { text: "API", link: pageLink(API_CONTENTS), activeMatch: "^/docs/api/" },
      { text: `Changelog (${version})`, link: pageLink("CHANGELOG.md") },
    ],
    sidebar: sidebar(),
    outline: [2, 3],
    search: { provider: "local", options: search },
  },
  transformPageData({ filePath, frontmatter }) {
    // Methods are fourth-level headings.
    if (filePath.startsWith("docs/api/")) frontmatter["outline"] = [2, 4];
    // A page outside the sidebar would offer the manual's first page as the next.
    else if (![...manual, "README.md"].includes(filePath)) frontmatter["next"] = false;
  },
  buildEnd: checkLinks,
});
