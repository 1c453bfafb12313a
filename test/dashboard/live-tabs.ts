/** Refreshes the overview as live tabs do. */
import { AsyncLocalStorage } from "node:async_hooks";
import type { Fixture } from "../support/fixture.js";
import { type Browser, browse, type PageResponse, queue } from "./fixture.js";

export type Db = Fixture["db"];

export const enqueue = async (db: Db, jobs: number, payload = "acme") => {
  for (let count = 0; count < jobs; count++) await queue.enqueueNow(db, "report", payload);
};
export const getDue = ({ text }: PageResponse) => Number(/Due (\d+)/.exec(text)?.[1]);

/** Refreshes as the page's script does, in a tab that shows `page`. */
export const refresh = (browser: Browser, page?: PageResponse, path = "") =>
  browser.get(path, {
    "x-live-refresh": /data-read-at="(\d+)"/.exec(page?.body ?? "")?.[1] ?? "1",
  });

/** One dashboard whose `db` leads wherever the current request says. */
export function browseRouted(fixture: Fixture) {
  const routes = new AsyncLocalStorage<Pick<Db, "execute">>();
  const execute = (query: never) => routes.getStore()?.execute(query) as Promise<unknown>;
  const browser = browse(fixture, { db: { execute, selectDistinctOn() {} } });
  return (db: Pick<Db, "execute">) => routes.run(db, () => refresh(browser));
}
