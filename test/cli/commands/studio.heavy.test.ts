import { once } from "node:events";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { get, type IncomingMessage } from "node:http";
import { join } from "node:path";
import process from "node:process";
import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, expect, onTestFinished, test } from "vitest";
import { z } from "zod";
import { createAppFolder, installOwnPackage } from "../../support/app-folder.js";
import { createDatabase } from "../../support/database.js";
import { openFixture } from "../../support/fixture.js";
import { createTcpProxy } from "../../support/tcp-proxy.js";
import { startCli } from "../studio-process.js";

const fixture = await openFixture();
const custom = await createDatabase();
await custom.pool.query("alter schema public rename to work");
const folder = createAppFolder(["drizzle-orm", "zod", "croner", "pg", "postgres", "esbuild"]);
afterAll(async () => {
  rmSync(folder, { recursive: true });
  await fixture.close();
  await custom.drop();
});
await installOwnPackage(folder);
await fixture.rows(
  `insert into queue_jobs (queue, name, payload) values ('default', 'mail', '{"to": "lovelace"}')`,
);

const FILES = {
  ".env": `\uFEFFexport DATABASE_URL="${fixture.url}" # local\r\nPGAPPNAME=hello\r\n`,
  "db.ts": `console.log(process.env.PGAPPNAME as string, process.env.DATABASE_URL);
    process.env.PGOPTIONS = "-c default_transaction_read_only=on";
    setInterval(() => {}, 1000);
    process.on("SIGINT", () => {});`,
  "queue.ts": `import "./db.js";
    import { createQueue, defineJob } from "drizzle-queue";
    import { z } from "zod";
    const jobs = { mail: defineJob({ payload: z.object({ to: z.string() }) }) };
    export const queue = createQueue({ jobs, tables: { schema: process.env.SCHEMA } });`,
};
for (const [name, text] of Object.entries(FILES)) writeFileSync(join(folder, name), text);

const studio = (...args: string[]) => startCli(folder, ["studio", ...args]);
const read = async (url: string): Promise<string> => (await fetch(url)).text();

/** Unlike `fetch`, this can set the Host header. */
async function getStatus(url: string, headers = {}): Promise<number | undefined> {
  const [response] = (await once(get(url, { headers }), "response")) as [IncomingMessage];
  return response.resume().statusCode;
}

test("serves the database of ./.env, only to requests with its token, host and origin", async () => {
  const { url, output } = await studio();
  expect(output()).toContain("name your queue module");
  const page = await read(`${url}jobs/1`);
  for (const text of [fixture.name, "lovelace", "Reschedule"]) expect(page).toContain(text);
  const { origin, host, port } = new URL(url);
  for (const path of ["", "jobs/1", "0".repeat(32), "é".repeat(32)])
    expect(await read(`${origin}/${path}`)).toMatch(/^Open the full URL/);
  expect(await getStatus(url, { host: `localhost:${port}` })).toBe(200);
  expect(await getStatus(url, { host: "other.test", "x-forwarded-host": host })).toBe(403);
  expect(
    await getStatus(url, { origin: "http://other.test", "x-forwarded-host": "other.test" }),
  ).toBe(403);
  expect(await getStatus(url, { origin: "http://127.0.0.1" })).toBe(403);
  expect((await fetch(url)).headers.get("referrer-policy")).toBe("same-origin");
});

test("without the app's file, a filter by name finds the earlier names that a drain has stored", async () => {
  const letter = defineJob({ payload: z.unknown(), earlierNames: ["mail"], queue: "letters" });
  const app = { queue: createQueue({ jobs: { letter } }), handlers: { letter() {} } };
  await createDrain({ ...app, db: fixture.db, maxDuration: { minutes: 1 } }).now();
  onTestFinished(async () => void (await fixture.rows("delete from queue_limits")));
  const { url } = await studio();
  expect(await read(`${url}jobs?status=queued&name=letter`)).toContain('jobs/1"');
});

test("a second studio picks a free port and its own token, unless --port is given", async () => {
  const first = new URL((await studio()).url);
  const { url } = await studio();
  expect(await getStatus(url)).toBe(200);
  expect(await getStatus(new URL(first.pathname, url).href)).toBe(403);
  expect((await studio("--port", first.port)).output()).toContain(
    `Port ${first.port} is already in use.`,
  );
});

test("--read-only rejects actions", async () => {
  const { url } = await studio("--read-only");
  const response = await fetch(`${url}jobs/1`, {
    method: "POST",
    headers: { origin: new URL(url).origin },
  });
  expect(await response.text()).toContain("You have read-only access.");
});

test.skipIf(process.platform === "win32")(
  "--open passes the URL to the system's opener",
  async () => {
    for (const name of ["open", "xdg-open"])
      writeFileSync(join(folder, name), '#!/bin/sh\necho "$1" > opened\nexit 1', { mode: 0o755 });
    const { url, output } = await startCli(folder, ["studio", "--open"], { PATH: folder });
    await expect.poll(output, { timeout: 60_000 }).toContain("Could not start a browser.");
    expect(readFileSync(join(folder, "opened"), "utf8")).toBe(`${url}\n`);
  },
);

test.each(["pg", "postgres"])(
  "without %s, loads a TypeScript queue with its own schema, reconnects with the same settings and exits on SIGINT",
  async (missing) => {
    const proxy = await createTcpProxy(custom.url);
    onTestFinished(() => proxy.close());
    const { url, output, stop } = await startCli(
      folder,
      ["studio", "queue.ts", "--url", proxy.url],
      {
        NODE_OPTIONS: `--import ${new URL("../without-packages.js", import.meta.url).href}`,
        WITHOUT_PACKAGES: missing,
        SCHEMA: "work",
      },
    );
    proxy.intercept((_chunk, _direction, connection) => {
      proxy.intercept(undefined);
      connection.cut();
      return "drop";
    });
    expect(await getStatus(url)).toBe(503);
    await expect.poll(() => getStatus(url), { timeout: 60_000 }).toBe(200);
    // This fails if the new connection uses the PGOPTIONS that db.ts sets.
    const enqueued = await fetch(`${url}enqueue?name=mail`, {
      method: "POST",
      headers: { origin: new URL(url).origin },
      body: new URLSearchParams({ payload: JSON.stringify({ to: missing }) }),
    });
    expect(enqueued.url).toMatch(/jobs\/\d+/);
    const { rows } = await custom.pool.query("select payload from work.queue_jobs");
    expect(rows).toContainEqual({ payload: { to: missing } });
    for (const path of ["jobs", "jobs/1", "recent", "definitions", "activity", "schedules"])
      expect(await getStatus(url + path)).toBe(200);
    expect(output()).toContain(`hello ${proxy.url}`);
    expect(await stop()).toBe(0);
  },
);

test.each([
  [["--port", "70000"], "--port must be at most 65535"],
  [["--url", "mysql://app:geheim@host/app"], "Invalid connection URL"],
  [["--schema", "elsewhere"], "pass --schema and --prefix"],
  [["queue.ts"], 'set the "tables" option'],
])("exits with 2 and a remedy for %j", async (args, message) => {
  const { output, stop } = await startCli(folder, ["studio", ...args], { SCHEMA: "elsewhere" });
  expect(output()).toContain(message);
  expect(output()).not.toContain("geheim");
  expect(await stop()).toBe(2);
});

test("other commands use ./.env only if DATABASE_URL is unset", async () => {
  expect((await startCli(folder, ["job", "1"])).output()).toContain("mail");
  expect((await startCli(folder, ["job", "1"], { DATABASE_URL: "" })).output()).toContain(
    "DATABASE_URL is empty",
  );
});

test("help <command> prints that command's help", async () => {
  expect((await startCli(folder, ["help", "studio"])).output()).toContain("--read-only");
});
