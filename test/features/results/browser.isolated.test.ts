import { once } from "node:events";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import process from "node:process";
import { nodeListener } from "drizzle-queue/dashboard";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, beforeAll, expect, test } from "vitest";
import { parseFileName, SHARED_FILES } from "../../docs/compile.js";
import { codeBlocks, projectFolder, readPage } from "../../docs/pages.js";
import { chromiumPath, openBrowser } from "../../support/browser.js";
import { createGate, type Fixture, openFixture } from "../../support/fixture.js";

/** The example in docs/guide/results.md: the job, the route and the page with the progress bar. */
const blocks = codeBlocks(readPage("docs/guide/results.md"));
const files = blocks.filter(({ code }) =>
  ["import.ts", "events.ts"].includes(parseFileName(code) ?? ""),
);
const html = blocks.find(({ language }) => language === "html")?.code ?? "";
const folder = join(projectFolder, "test/docs/fixtures", `run-${process.pid}-browser`);

interface Recipe {
  readonly queue: Parameters<typeof createWorker>[0]["queue"];
  readonly GET: (request: Request, id: number) => Promise<Response>;
}

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
  process.env["DATABASE_URL"] = fixture.url;
  mkdirSync(folder);
  for (const [name, text] of Object.entries(SHARED_FILES)) writeFileSync(join(folder, name), text);
  for (const { code } of files) writeFileSync(join(folder, parseFileName(code) ?? ""), code);
});
afterAll(async () => {
  const { db } = await import("../../docs/fixtures/app.js");
  await db.$client.end();
  delete process.env["DATABASE_URL"];
  rmSync(folder, { recursive: true });
  await fixture.close();
});

/**
 * Serves the page and its event stream. The first stream request gets a 502, as during a deploy.
 */
async function serve({ GET }: Recipe, id: number): Promise<Server> {
  const events = nodeListener((request) => GET(request, id));
  let requests = 0;
  const server = createServer((request, response) => {
    if (request.url === `/imports/${id}/events`)
      return (requests += 1) === 1 ? void response.writeHead(502).end() : events(request, response);
    response.setHeader("content-type", "text/html");
    response.end(html.replace("/imports/7/", `/imports/${id}/`));
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  return server;
}

test.skipIf(chromiumPath === undefined)(
  "the documented progress page survives a 502, shows progress and closes its stream in Chromium",
  async () => {
    const recipe = {
      ...(await import(join(folder, "import.ts"))),
      ...(await import(join(folder, "events.ts"))),
    } as Recipe;
    const [job] = await fixture.rows<{ id: number }>("select id::int from queue_jobs");
    const [noteShown, gate] = [createGate(), createGate()];
    await using worker = createWorker({
      queue: recipe.queue,
      db: fixture.db,
      handlers: {
        load: async ({ progress }: { progress: (report: object) => void }) => {
          progress({ note: "opening" });
          await noteShown.opened;
          progress({ done: 2, of: 5, note: "<b>tea</b> and milk\nread" });
          await gate.opened;
        },
      } as never,
    });
    const server = await serve(recipe, job?.id ?? 0);
    const browser = await openBrowser();
    try {
      const page = await browser.newPage();
      await page.addInitScript(`
        window.EventSource = class extends EventSource {
          constructor(url) { super(url); window.source = this; }
        }`);
      await page.goto(`http://127.0.0.1:${(server.address() as AddressInfo).port}/`);
      await worker.start();
      await page.waitForFunction("note.textContent === 'opening'");
      noteShown.open();
      await page.waitForFunction("bar.max === 5 && bar.value === 2");
      expect(await page.textContent("#note")).toBe("<b>tea</b> and milk\nread");
      gate.open();
      await page.waitForFunction("bar.value === 5 && note.textContent === 'done'");
      await page.waitForFunction("source.readyState === EventSource.CLOSED");
    } finally {
      await browser.close();
      server.close();
      server.closeAllConnections();
    }
  },
);
