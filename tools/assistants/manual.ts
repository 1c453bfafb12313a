import { readPage } from "../../test/docs/pages.js";

/** A page of the manual, as the contents list it. */
export interface ManualPage {
  /** `GUIDE`, or a group of topics such as "Jobs" or "Database reference". */
  readonly group: string;
  readonly title: string;
  /** Relative to the project root, with forward slashes. */
  readonly path: string;
}

export const CONTENTS_PATH = "docs/README.md";

/** The group of pages that are read in order. Every other group holds topics. */
export const GUIDE = "Guide";

/** Lists the pages in the order of the contents, where a group is a heading and a list of links. */
export function manualPages(): readonly ManualPage[] {
  const groups = [...readPage(CONTENTS_PATH).text.matchAll(/^###? (.+)\n\n((?:- .+\n)+)/gm)];
  if (groups.length === 0) throw new Error(`${CONTENTS_PATH} has no groups of pages.`);
  return groups.flatMap(([, group = "", links = ""]) =>
    [...links.matchAll(/\[([^\]]+)\]\(([^)]+)\)/g)].map(([, title = "", path = ""]) => ({
      group,
      title,
      path: `docs/${path}`,
    })),
  );
}
