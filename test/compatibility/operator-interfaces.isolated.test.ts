import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { TransactionRollbackError } from "drizzle-orm";
import type { PgExecutor } from "drizzle-queue";
import type { Dashboard } from "drizzle-queue/dashboard";
import { expect, test, vi } from "vitest";
import {
  COMMANDS,
  COMMON_OPTIONS,
  RENAMED_COMMANDS,
  RENAMED_FLAGS,
} from "../../src/cli/command-list.js";
import { listOptions } from "./command-options.js";
import { createDatabase010 } from "./database-0.1.0.js";
import { createDatabase020 } from "./database-0.2.0.js";
import { createDatabase030 } from "./database-0.3.0.js";
import { createDatabase040 } from "./database-0.4.0.js";
import { createDatabase050 } from "./database-0.5.0.js";
import { createDatabase060 } from "./database-0.6.0.js";
import { upgradeTables } from "./released-tables.js";
import {
  createApp,
  currentRelease,
  getReleaseFolder,
  importRelease,
  type Release,
  VERSIONS,
  type Version,
} from "./releases.js";
import { createShop } from "./shop.js";

vi.setConfig({ testTimeout: 120_000 });

const ORIGIN = "https://app.example";
const BASE = "/admin/queue";

const ACTIONS_0_1 = [
  "cancel",
  "cancel:shown",
  "pause-queue",
  "pause-schedule",
  "requeue",
  "requeue:shown",
  "resume-queue",
  "resume-schedule",
  "run-now",
  "run-now:shown",
];

const ACTIONS_0_2 = [
  ...ACTIONS_0_1,
  "cancel-with-children",
  "cancel:all",
  "requeue-anew",
  "requeue:alike",
  "requeue:all",
  "run-now:all",
  "skip",
];

const ACTIONS_0_3 = [...ACTIONS_0_2, "end-hold", "requeue-from", "reset-limit"];

const ACTIONS_0_5 = [
  ...ACTIONS_0_3.filter((action) => action !== "end-hold" && action !== "requeue-anew"),
  "clear-throttle",
  "requeue-from-start",
];

/** Per release: its app, a function that populates a database, and its dashboard's form actions. */
const DASHBOARDS = {
  "0.1.0": { queueOn: createApp, fill: createDatabase010, actions: ACTIONS_0_1 },
  "0.2.0": {
    queueOn: createShop,
    fill: createDatabase020,
    actions: ACTIONS_0_2,
  },
  "0.3.0": {
    queueOn: createShop,
    fill: createDatabase030,
    actions: ACTIONS_0_3,
  },
  // The programs of these releases submit the forms that need the `allow` option.
  "0.4.0": { queueOn: createShop, fill: createDatabase040, actions: ACTIONS_0_3 },
  "0.5.0": { queueOn: createShop, fill: createDatabase050, actions: ACTIONS_0_5 },
  "0.6.0": { queueOn: createShop, fill: createDatabase060, actions: ACTIONS_0_5 },
  "0.7.0": { queueOn: createShop, fill: () => createDatabase060("0.7.0"), actions: ACTIONS_0_5 },
  "0.8.0": { queueOn: createShop, fill: () => createDatabase060("0.8.0"), actions: ACTIONS_0_5 },
  "0.9.0": { queueOn: createShop, fill: () => createDatabase060("0.9.0"), actions: ACTIONS_0_5 },
  "0.10.0": { queueOn: createShop, fill: () => createDatabase060("0.10.0"), actions: ACTIONS_0_5 },
  "0.11.0": { queueOn: createShop, fill: () => createDatabase060("0.11.0"), actions: ACTIONS_0_5 },
  "0.12.0": { queueOn: createShop, fill: () => createDatabase060("0.12.0"), actions: ACTIONS_0_5 },
};

async function listReleasedOptions(version: Version): Promise<object> {
  // From 0.4.0 the CLI is bundled and exports no commands, so their list is a fixture.
  const fixture = new URL(`fixtures/${version}/commands.json`, import.meta.url);
  if (existsSync(fixture)) return JSON.parse(readFileSync(fixture, "utf8"));
  const file = (name: string) =>
    pathToFileURL(join(getReleaseFolder(version), "dist/cli", name)).href;
  const list = await import(file(version === "0.3.0" ? "run-command-line.js" : "command-list.js"));
  const help = version === "0.3.0" ? list : await import(file("help.js"));
  return listOptions(list.COMMANDS, help.COMMON_OPTIONS);
}

/** The current commands and options, also under their deprecated names. */
async function listAcceptedOptions(): Promise<object> {
  type Options = Readonly<Record<string, unknown>> | undefined;
  const commands = (await listOptions(COMMANDS, COMMON_OPTIONS)) as Record<string, Options>;
  for (const [deprecated, name] of RENAMED_COMMANDS) commands[deprecated] = commands[name];
  for (const [usage, flag] of RENAMED_FLAGS) {
    const [name = "", deprecated = ""] = usage.split(" --");
    commands[name] = { ...commands[name], [deprecated]: commands[name]?.[flag.slice(2)] };
  }
  return commands;
}

test.for(VERSIONS)("the CLI still has every command and option of version %s", async (version) => {
  const releasedOptions = await listReleasedOptions(version);
  expect(Object.keys(releasedOptions).length).toBeGreaterThan(10);
  expect(await listAcceptedOptions()).toMatchObject(releasedOptions);
});

/** Crawls a dashboard and collects every link and form. */
async function crawl(dashboard: Dashboard) {
  const paths = new Set([BASE]);
  const forms = new Map<string, { readonly path: string; readonly fields: [string, string][] }>();
  for (const path of paths) {
    const page = await (await dashboard(new Request(ORIGIN + path))).text();
    const pathOf = (link: string): string => {
      const { pathname, search } = new URL(link.replaceAll("&amp;", "&"), ORIGIN + path);
      return pathname + search;
    };
    for (const [, link = ""] of page.matchAll(/href="([./][^"]*)"/g)) paths.add(pathOf(link));
    for (const [form, link] of page.matchAll(
      /<form method="post"(?: action="([^"]*)")?[\s\S]*?<\/form>/g,
    )) {
      const fields = [...form.matchAll(/<input[^>]* name="(\w+)" value="([^"]*)"/g)];
      const inputs = fields.map(([, name = "", value = ""]): [string, string] => [name, value]);
      for (const [, action = ""] of form.matchAll(/name="action" value="([^"]*)"/g))
        forms.set(action, { path: pathOf(link ?? ""), fields: [["action", action], ...inputs] });
    }
  }
  return { paths, forms };
}

test.for(VERSIONS)("the dashboard handles every link and form rendered by %s", async (version) => {
  const { queueOn, fill, actions } = DASHBOARDS[version];
  await using database = await fill();
  const dashboardOf = (release: Release, db: PgExecutor = database.db) =>
    release.dashboard.createDashboard({
      queue: queueOn(release),
      db,
      basePath: BASE,
      authorize: () => true,
    });
  const { paths, forms } = await crawl(dashboardOf(await importRelease(version)));
  expect(paths.size).toBeGreaterThan(10);
  expect([...forms.keys()].sort()).toEqual(actions.toSorted());
  await upgradeTables(database);
  const dashboard = dashboardOf(currentRelease);
  for (const path of paths) {
    const { status } = await dashboard(new Request(ORIGIN + path));
    expect([path, status]).toEqual([path, 200]);
  }
  for (const [action, { path, fields }] of forms) {
    const body = new URLSearchParams(fields);
    // From 0.4.0, a bulk requeue of jobs that have had a follow-up needs confirmation.
    if (VERSIONS.indexOf(version) >= VERSIONS.indexOf("0.4.0")) body.set("confirmed", "yes");
    const request = new Request(ORIGIN + path, {
      method: "POST",
      headers: { origin: ORIGIN },
      body,
    });
    // Roll back each submission, so that the next form finds its jobs unchanged.
    const sent = database.db.transaction(async (tx) => {
      const { status, headers } = await dashboardOf(currentRelease, tx)(request);
      const told = new URL(headers.get("location") ?? "", ORIGIN).searchParams.get("told");
      expect([action, status, told]).toEqual([action, 303, expect.stringMatching(/^[a-z_]+-\d+/)]);
      tx.rollback();
    });
    await expect(sent).rejects.toThrow(TransactionRollbackError);
  }
});
