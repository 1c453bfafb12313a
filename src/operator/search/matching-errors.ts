/** Finds the error groups that a search's text describes, however old their jobs are. */
import { canGroup, readErrorGroups } from "../lists/error-groups.js";
import type { ListScope } from "../lists/list-counts.js";
import { listSoughtValues } from "./copied-text.js";
import { type JobFilters, toJobSelection } from "./filters.js";
import type { Search } from "./grammar.js";
import { createMatcher } from "./mention-matcher.js";

export interface MatchingError {
  /** Lists the jobs of the group. */
  readonly filters: JobFilters;
  readonly lastError: string;
}

const LISTS: readonly JobFilters[] = [{ status: "failed" }, { status: "queued", retrying: "true" }];
const PAGE = { groupOrder: "largest", groupOffset: 0, limit: 100, withTenants: false } as const;

/** Compares the latest error of the largest groups of failed and of retrying jobs. */
export async function findMatchingErrors(
  scope: ListScope,
  { filters, text }: Search,
): Promise<readonly MatchingError[]> {
  const findMention = createMatcher(listSoughtValues(text));
  // The index of tags is slower to read.
  const page = { ...PAGE, scanLimit: filters.tag === undefined ? 5_000 : 500 };
  const found = new Map<string, MatchingError>();
  for (const state of LISTS) {
    const list = { ...state, ...filters };
    const selection = { ...toJobSelection(list), status: list.status };
    if (list.status !== state.status || !canGroup(selection)) continue;
    for (const { error, latest } of (await readErrorGroups(scope, selection, page)).groups)
      if (findMention(JSON.stringify({ error: latest.lastError })))
        found.set(list.status + error, {
          filters: { ...list, error },
          lastError: latest.lastError,
        });
  }
  return [...found.values()];
}
