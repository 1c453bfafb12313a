/** Makes VitePress read Markdown as GitHub does, and not as a Vue template. */
import { relative } from "node:path";
import { slug } from "github-slugger";
import type { MarkdownEnv, MarkdownOptions, MarkdownRenderer } from "vitepress";
import { projectFolder } from "../../test/docs/pages.js";
import { isRelativeLink, linkedPath, pageLink } from "./contents.js";

/** The tags that are treated as HTML. Anything else in angle brackets, such as `<T>`, is text. */
const HTML_TAG = /^\s*<\/?(a|br|details|img|kbd|picture|sub|summary|sup)[\s/>]/;

const PICTURE =
  /<picture>\s*<source media="\(prefers-color-scheme: dark\)" srcset="(.+?)">\s*<img src="(.+?)"(.*?)>\s*<\/picture>/gs;

export const markdown: MarkdownOptions = {
  // The default dark theme has too little contrast for comments.
  theme: { light: "github-light", dark: "github-dark-default" },
  anchor: { slugify: (heading) => slug(heading) },
  // Otherwise, `{ days: 3 }` at the end of a line would become HTML attributes.
  attrs: { disable: true },
  config(md) {
    md.disable("emoji");
    linkToPages(md);
    renderHtml(md);
    escapeInterpolation(md);
  },
};

function linkToPages(md: MarkdownRenderer): void {
  md.core.ruler.push("link_to_pages", ({ tokens, env }) => {
    const { path, realPath = path } = env as MarkdownEnv;
    for (const token of tokens.flatMap(({ children }) => children ?? [])) {
      const href = token.attrGet("href");
      if (href === null || !isRelativeLink(href)) continue;
      const page = relative(projectFolder, realPath).replaceAll("\\", "/");
      token.attrSet("href", pageLink(linkedPath(page, href)) + href.replace(/^[^#]*/, ""));
    }
  });
}

function renderHtml(md: MarkdownRenderer): void {
  for (const rule of ["html_block", "html_inline"]) {
    md.renderer.rules[rule] = (tokens, index) => {
      const html = (tokens[index]?.content ?? "").replaceAll(/<!--.*?-->/gs, "");
      if (!HTML_TAG.test(html)) return md.utils.escapeHtml(html);
      // A media query would follow the operating system, and ignore the site's own switch.
      return html.replaceAll(
        PICTURE,
        '<p><img class="dark-only" src="./$1"$3><img class="light-only" src="./$2"$3></p>',
      );
    };
  }
}

function escapeInterpolation(md: MarkdownRenderer): void {
  for (const rule of ["text", "code_inline", "html_block", "html_inline"]) {
    const render = md.renderer.rules[rule];
    if (render === undefined) throw new Error(`markdown-it has no rule named ${rule}.`);
    md.renderer.rules[rule] = (...args) => render(...args).replaceAll("{{", "&#123;&#123;");
  }
}
