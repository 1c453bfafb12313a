/** The chat page of examples/agent in Chromium, with its worker and web server as processes. */
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
import type { Browser, Route } from "playwright-core";
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { buildPage } from "../../examples/agent/build-page.js";
import { refunds, turns } from "../../examples/agent/schema.js";
import { chromiumPath, openBrowser } from "../support/browser.js";
import { buildFolder } from "../support/build-folder.js";
import { afterTest } from "../support/current-test.js";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { CREATE_TABLES, startProvider, startProxy, textOf } from "./chat-fixture.js";

interface Answer {
  readonly text: string;
  readonly label: string;
}

/** An answer's final state, and the text of each attempt that was discarded on the way. */
type ExpectedAnswer = Answer & { readonly discarded?: readonly string[] };

const IN_PROGRESS = "In progress";
const PAGE_PATH = join(buildFolder("chat"), "page.html");

const READ_ANSWERS = `[...document.querySelectorAll(".assistant")].map((answer) => ({
  text: [...answer.querySelectorAll("p")].map((p) => p.textContent).join(""),
  label: answer.querySelector("small").textContent,
}))`;

/** Records in sessionStorage, which is synchronous and survives reloads, so no state is missed. */
const RECORD_STATES = `new MutationObserver(() => {
  sessionStorage.states = JSON.stringify([...JSON.parse(sessionStorage.states ?? "[]"), ${READ_ANSWERS}]);
}).observe(document, { subtree: true, childList: true, characterData: true })`;

/** An answer in progress is a prefix of one attempt. Any other label requires the final text. */
function isValid({ text, label }: Answer, expected: ExpectedAnswer | undefined): boolean {
  if (expected === undefined) return false;
  if (label !== IN_PROGRESS) return label === expected.label && text === expected.text;
  return [expected.text, ...(expected.discarded ?? [])].some((attempt) => attempt.startsWith(text));
}

let browser: Browser;
let database: TestDatabase;
let db: NodePgDatabase;

async function startProcess(file: string, env: Record<string, string>) {
  const child = spawnWorkerProcess(new URL(file, import.meta.url), {
    env: { ...env, DATABASE_URL: database.url },
  });
  const { url } = await child.waitFor("started");
  return { url: url as string, kill: () => (child.kill("SIGKILL"), child.exit) };
}

async function openChat() {
  const provider = await startProvider();
  const startWorker = () => startProcess("agent-process.ts", { PROVIDER_URL: provider.url });
  const startServer = () => startProcess("chat-server-process.ts", { PAGE_PATH });
  let [worker, server] = await Promise.all([startWorker(), startServer()]);
  const proxy = await startProxy(server.url);
  const page = await browser.newPage();
  afterTest(() => page.close());
  const pageErrors: Error[] = [];
  page.on("pageerror", (error) => pageErrors.push(error));
  await page.addInitScript(RECORD_STATES);
  await page.goto(proxy.url);
  const press = (name: string) => page.getByRole("button", { name }).click();
  const readAnswers = () => page.evaluate<Answer[]>(READ_ANSWERS);
  return {
    page,
    provider,
    proxy,
    press,
    async ask(question: string) {
      await page.locator("[type=submit]:enabled").waitFor();
      await page.getByLabel("Your question").fill(question);
      await press("Ask");
    },
    async replaceWorker() {
      await worker.kill();
      worker = await startWorker();
    },
    /** Kills the web server, and starts another after the page has failed to reconnect. */
    async replaceServer(duringOutage: () => unknown) {
      Object.assign(proxy, { target: "", badGateways: 0 });
      await server.kill();
      await duringOutage();
      await waitUntil("the page has received a 502", () => proxy.badGateways > 0);
      server = await startServer();
      proxy.target = server.url;
    },
    /** Waits until the last answer contains `words`. `expectHistory` checks the whole text. */
    async waitFor(words: string, label = IN_PROGRESS) {
      await expect
        .poll(async () => (await readAnswers()).at(-1), { timeout: 30_000 })
        .toEqual({ text: expect.stringContaining(words), label });
    },
    /** Checks every state that the page has shown, its current state, and the saved answers. */
    async expectHistory(...expected: ExpectedAnswer[]) {
      const states: Answer[][] = JSON.parse(await page.evaluate("sessionStorage.states"));
      expect(
        states.flatMap((state) => state.filter((answer, i) => !isValid(answer, expected[i]))),
      ).toEqual([]);
      expect(states.flat().map(({ label }) => label)).toContain(IN_PROGRESS);
      expect(states.at(-1)).toEqual(expected.map(({ text, label }) => ({ text, label })));
      expect(await waitForSavedAnswers()).toEqual(expected.map(({ text }) => text));
      expect(pageErrors).toEqual([]);
    },
  };
}

const waitForSavedAnswers = () =>
  waitUntil("every answer is saved", async () => {
    const rows = await db.select().from(turns).orderBy(turns.jobId);
    return rows.every(({ answer }) => answer) && rows.map(({ answer }) => textOf(answer));
  });

const message = (role: string, text: string) => ({ role, content: [{ type: "text", text }] });

describe.skipIf(chromiumPath === undefined)("useChat in Chromium", () => {
  beforeAll(async () => {
    mkdirSync(dirname(PAGE_PATH), { recursive: true });
    writeFileSync(PAGE_PATH, await buildPage());
    browser = await openBrowser();
  });
  afterAll(() => browser.close());

  beforeEach(async () => {
    database = await createDatabase();
    db = drizzle(database.pool);
    await database.pool.query(CREATE_TABLES);
  });
  afterEach(() => database.drop());

  test("replaces only the interrupted model call if the worker is killed or the provider's stream closes early", async () => {
    const { page, provider, ...chat } = await openChat();
    await chat.ask("Where is order 7?");
    (await provider.reply("Checking. ")).callTool("findOrder", { orderId: 7 });
    await provider.reply("It is <b>lost");
    await chat.waitFor("<b>lost");
    const requests: string[] = [];
    page.on("request", (request) => requests.push(request.url()));

    await chat.replaceWorker();
    const truncated = await provider.reply("It is late");
    await chat.waitFor("late");
    truncated.closeWithoutFinishReason();
    (await provider.reply("It is on its way.")).finish();

    await chat.waitFor("way.", "Complete");
    await chat.expectHistory({
      text: "Checking. It is on its way.",
      label: "Complete",
      discarded: ["Checking. It is <b>lost", "Checking. It is late"],
    });
    expect(requests, "the page needs no reconnect").toEqual([]);
  });

  test("resumes after the web server is killed, after a reload, and if the job ends just before the resume", async () => {
    const { page, provider, proxy, ...chat } = await openChat();
    await chat.ask("Count.");
    const call = await provider.reply("one ");
    await chat.waitFor("one ");

    await chat.replaceServer(() => call.write("two "));
    await chat.waitFor("two ");
    call.write("three ");
    await chat.waitFor("three ");

    proxy.hidesTruncation = true;
    await chat.replaceServer(() => call.write("four "));
    await chat.waitFor("four ");

    await page.reload();
    await chat.waitFor("four ");
    call.write("five ");
    await chat.waitFor("five ");

    // The page loads half the answer, and its request to resume arrives after the job has ended.
    const resumes: Route[] = [];
    await page.route("**/stream", (route) => void resumes.push(route));
    await page.reload();
    const resume = await waitUntil("the page tries to resume", () => resumes[0]);
    call.write("six.");
    call.finish();
    await waitForSavedAnswers();
    await resume.continue();
    expect((await resume.request().response())?.status()).toBe(200);

    await chat.waitFor("six.", "Complete");
    await chat.expectHistory({ text: "one two three four five six.", label: "Complete" });
  });

  test("shows a tool error, waits for approvals across a reload, and sends the history in a second turn", async () => {
    const { page, provider, ...chat } = await openChat();
    await chat.ask("Refund my teapot.");
    (await provider.reply("Checking. ")).callTool("findOrder", { orderId: 8 });
    const afterError = await provider.reply("I can refund order 7. ");
    expect(afterError.prompt.at(-1)).toMatchObject({
      content: [{ output: { type: "error-text", value: "Could not load order 8." } }],
    });
    afterError.callTool("refund", { orderId: 7, cents: 9_900 });
    await chat.press("Deny");
    (await provider.reply("Then the price only. ")).callTool("refund", {
      orderId: 7,
      cents: 2_400,
    });
    await chat.waitFor("only. ");
    await page.getByRole("button", { name: "Approve" }).waitFor();

    await page.reload();
    expect(await db.$count(refunds)).toBe(0);
    await chat.press("Approve");
    (await provider.reply("Refunded.")).finish();
    await chat.waitFor("Refunded.", "Complete");

    await chat.ask("Thanks.");
    const second = await provider.reply("You are welcome.");
    expect(second.prompt).toMatchObject([
      message("user", "Refund my teapot."),
      ...["error-text", "error-text", "text"].flatMap((type) => [
        { role: "assistant" },
        { role: "tool", content: [{ output: { type } }] },
      ]),
      message("assistant", "Refunded."),
      message("user", "Thanks."),
    ]);
    second.finish();
    await chat.waitFor("welcome.", "Complete");
    await chat.expectHistory(
      { text: "Checking. I can refund order 7. Then the price only. Refunded.", label: "Complete" },
      { text: "You are welcome.", label: "Complete" },
    );
    expect(await page.locator(".tool").allTextContents()).toEqual([
      'findOrder({"orderId":8}) Could not load order 8.',
      'refund({"orderId":7,"cents":9900}) Denied',
      'refund({"orderId":7,"cents":2400}) Done',
    ]);
    expect(await db.select().from(refunds)).toEqual([{ orderId: 7, cents: 2_400 }]);
  });

  test("keeps and marks stopped and failed answers beyond their jobs, and reports an unsent question", async () => {
    const { page, provider, ...chat } = await openChat();
    await chat.ask("Tell a story.");
    const stopped = await provider.reply("Once upon ");
    await chat.waitFor("upon ");
    await chat.press("Stop");
    await chat.waitFor("upon ", "Stopped");
    await waitUntil("the model's request is aborted", stopped.isClosed);

    await chat.ask("Refund it.");
    (await provider.reply("May I?")).callTool("refund", { orderId: 7, cents: 2_400 });
    await page.getByRole("button", { name: "Approve" }).waitFor();
    await chat.press("Stop");
    await chat.waitFor("May I?", "Stopped");
    expect(await page.getByRole("button").allTextContents()).toEqual(["Ask"]);

    await chat.ask("Continue.");
    const failing = await provider.reply("a time ");
    expect(failing.prompt).toMatchObject([
      message("user", "Tell a story."),
      message("assistant", "Once upon "),
      message("user", "Refund it."),
      message("assistant", "May I?"),
      message("user", "Continue."),
    ]);
    await chat.waitFor("time ");
    failing.fail(400);
    await chat.waitFor("time ", "Failed");

    await waitForSavedAnswers();
    await database.pool.query("delete from queue_output; delete from queue_jobs");
    await page.reload();
    await page.route("**/api/chat", (route) => route.abort());
    await chat.ask("Hello?");
    await page.getByText("Not sent: Hello?").waitFor();
    await chat.waitFor("time ", "Failed");
    await chat.expectHistory(
      { text: "Once upon ", label: "Stopped" },
      { text: "May I?", label: "Stopped" },
      { text: "a time ", label: "Failed" },
    );
    expect(await db.$count(refunds)).toBe(0);
  });
});
