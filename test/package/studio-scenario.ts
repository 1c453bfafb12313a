import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { expect, onTestFinished, test } from "vitest";
import { startCli } from "../cli/studio-process.js";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { createDatabase } from "../support/database.js";

const QUEUE_MODULE = `import { drizzle } from "drizzle-orm/node-postgres";
import { createQueue, defineJob } from "drizzle-queue";
import { z } from "zod";
export const db = drizzle(process.env.DATABASE_URL);
const invite = defineJob({
  payload: z.object({ to: z.email() }),
  result: z.string(),
  idempotencyKey: ({ to }) => to,
});
export const queue = createQueue({ jobs: { invite }, messages: { accepted: z.object({ by: z.string() }) } });`;

const WORKER_MODULE = `import { createWorker, runUntilSignal } from "drizzle-queue/worker";
import { db, queue } from "./queue.js";
const invite = async ({ payload, step }) => "Welcome, " + (await step.waitFor("accepted", payload.to)).by;
await runUntilSignal(createWorker({ queue, db, handlers: { invite } }));`;

/** Adds a test that uses an app's installed studio through a browser, while a worker runs. */
export function testStudioInBrowser(getFolder: () => string): void {
  test.skipIf(chromiumPath === undefined)(
    "in Chromium, the studio enqueues, resumes, deletes and cancels jobs",
    async () => {
      const folder = getFolder();
      const database = await createDatabase();
      onTestFinished(() => database.drop());
      writeFileSync(join(folder, ".env"), `DATABASE_URL=${database.url}\n`);
      writeFileSync(join(folder, "queue.js"), QUEUE_MODULE);
      writeFileSync(join(folder, "worker.js"), WORKER_MODULE);
      const worker = spawn(process.execPath, ["--env-file=.env", "worker.js"], {
        cwd: folder,
        env: {},
      });
      const closed = once(worker, "close");
      onTestFinished(async () => {
        worker.kill("SIGKILL");
        await closed;
      });
      const studio = await startCli(folder, ["studio", "queue.js", "--port", "0"]);
      const browser = await openBrowser();
      onTestFinished(() => browser.close());
      const page = await browser.newPage();
      const follow = (name: string) => page.getByRole("link", { name, exact: true }).click();
      const submit = async (button: string, field: string, text: string) => {
        await page.locator(`#${field}`).fill(text);
        await page.getByRole("button", { name: button }).click();
      };

      await page.goto(studio.url);
      expect(await page.title()).toContain(new URL(database.url).pathname.slice(1));
      await follow("Definitions");
      await follow("Enqueue invite");
      expect(JSON.parse(await page.inputValue("#payload")).to).toContain("@");

      await submit("Enqueue", "payload", '{ "to":  "ada" }');
      expect(await page.textContent("#rejection")).toMatch(/to: .*email/);
      expect(await page.inputValue("#payload")).toBe('{ "to":  "ada" }');
      await submit("Enqueue", "payload", '{ "to": "ada@example.org" }');

      // The form is prefilled from the first job, so its key is a duplicate.
      await follow("Enqueue another");
      await page.getByRole("button", { name: "Enqueue" }).click();
      await page.locator("#rejection a").click();
      await page.waitForURL(`${studio.url}jobs/1`);

      await follow("Send accepted");
      await submit("Send", "value", '{ "by": "Ada" }');
      await page.getByText("Welcome, Ada").waitFor();
      const { rows } = await database.pool.query("select status, result from queue_jobs");
      expect(rows).toEqual([{ status: "done", result: "Welcome, Ada" }]);

      const readOnly = await startCli(folder, ["studio", "queue.js", "--port", "0", "--read-only"]);
      await page.goto(`${readOnly.url}jobs/1`);
      expect(await page.textContent("main")).toContain("ada@example.org");
      expect(await page.locator("form[method=post], a.button").count()).toBe(0);
      expect((await page.goto(`${readOnly.url}enqueue?name=invite`))?.status()).toBe(403);

      await page.goto(`${studio.url}jobs/1`);
      await page.getByRole("button", { name: "Delete" }).click();
      await page.locator("button[name=confirmed]").click();
      await page.locator("button[name=confirmed]").waitFor({ state: "detached" });
      expect((await database.pool.query("select from queue_jobs")).rowCount).toBe(0);

      await page.goto(`${studio.url}enqueue?name=invite`);
      await submit("Enqueue", "payload", '{ "to": "ben@example.org" }');
      await page.getByRole("button", { name: "Cancel" }).click();
      await page.locator(".badge.cancelled").first().waitFor();
      expect(await studio.stop()).toBe(0);
    },
    180_000,
  );
}
