import { afterAll, expect, onTestFinished, test } from "vitest";
import { DATABASES } from "../support/drivers.js";
import { openFixture } from "../support/fixture.js";
import { browseRouted, type Db, enqueue, getDue } from "./live-tabs.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

test.for(DATABASES)("two databases on $driver get their own readings", async ({ open }) => {
  const apps = [await open(), await open()];
  for (const [index, app] of apps.entries()) {
    onTestFinished(() => app.close());
    await enqueue(app.db as unknown as Db, index + 1);
  }
  const refreshOn = browseRouted(fixture);
  const pages = await Promise.all([...apps, ...apps].map(({ db }) => refreshOn(db)));
  expect(pages.map(getDue)).toEqual([1, 2, 1, 2]);
});
