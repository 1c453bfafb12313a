/** Ends a run in a given way, and then looks at it and reruns it as an operator would. */
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs } from "drizzle-queue/testing";
import { createWorker } from "drizzle-queue/worker";
import { expect } from "vitest";
import { runInProcess } from "../../cli/in-process.js";
import { browse, hiddenFields, type PageResponse } from "../../dashboard/fixture.js";
import type { Fixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { type Context, type Ending, type Event, FAULTS, queue, type Run } from "./endings.js";

export function createOperator(fixture: Fixture) {
  const { db } = fixture;
  const admin = createAdmin({ queue });
  const browser = browse(fixture, { queue, allow: ["edit-payload"], showPayloads: true });
  const cli = async (...args: string[]) => (await runInProcess(args, fixture.url)).output;
  const plain = ({ text }: PageResponse) => text.replaceAll("&quot;", '"');

  const readList = (label: string, text: string): string[] =>
    JSON.parse(`[${new RegExp(`${label}: (.*?)\\.`).exec(text)?.[1] ?? ""}]`);
  const clickRequeue = async (path: string) =>
    browser.post(path, {
      ...hiddenFields(await browser.get(path), 'value="requeue"'),
      action: "requeue",
    });

  /** The key of each step that was called. */
  type Keys = Map<string, string>;

  function createHandlers({ rest }: Pick<Ending, "rest">, keys: Keys, isMended: boolean) {
    async function order({ step: realStep, job, progress }: Context): Promise<void> {
      const step: Run["step"] = (name, fault, options) =>
        realStep(
          name,
          async (key, context) => {
            keys.set(name, key);
            if (fault && !isMended) await FAULTS[fault](context.signal);
          },
          options,
        );
      await step("reserve");
      await step("quote");
      await rest({
        step,
        job,
        progress,
        isMended,
        sleep: () => realStep.sleep("nap", { hours: 1 }),
      });
    }
    return { order, retried: order, timed: order, late: order, picky: order };
  }

  async function runToEnd(ending: Pick<Ending, "name" | "rest" | "events">) {
    const keys: Keys = new Map();
    const handlers = createHandlers(ending, keys, false);
    const instrumentation = fixture.spy.listener;
    const pollInterval = { milliseconds: 20 };
    const worker = createWorker({ queue, db, handlers, pollInterval, instrumentation });
    const stop = () => worker.stop({ gracePeriod: { seconds: 0 } });
    await worker.start();
    const { id } = await queue.enqueueNow(db, ending.name ?? "order", {});
    const waitForJob = (condition: string) =>
      waitUntil(
        condition,
        async () => (await fixture.rows(`select from queue_jobs where ${condition}`)).length > 0,
      );
    // A paused queue keeps the worker from recovering the job, and the fence rejects what it writes.
    // On a busy machine, even a quick step may have been reported by now.
    const expire = async () => {
      await admin.pauseQueue(db, "default");
      await fixture.rows(
        `update queue_jobs set lease_until = now(), lease_version = lease_version + 1,
         progress = case when $1 then progress end`,
        [ending.events?.includes("report")],
      );
      await stop();
      await admin.resumeQueue(db, "default");
    };
    const actions: Record<Event, () => Promise<unknown>> = {
      report: () => waitForJob(`progress @? '$.steps.named[*]'`),
      queued: () => waitForJob("status = 'queued'"),
      cancel: () => admin.cancel(db, id),
      shutdown: stop,
      expire,
      crash: () => expire().then(() => drainJobs({ queue, db, handlers })),
      requeue: () => waitForJob("status = 'failed'").then(() => admin.requeue(db, id)),
    };
    try {
      await waitUntil("a step follows the quote", () => keys.size > 2);
      for (const event of ending.events ?? []) await actions[event]();
      await waitForJob("finished_at is not null");
    } finally {
      await stop();
    }
    return { id, keys, path: `/jobs/${id}` };
  }

  async function rerun(ending: Pick<Ending, "rest">): Promise<Keys> {
    const keys: Keys = new Map();
    await drainJobs({
      queue,
      db,
      handlers: createHandlers(ending, keys, true),
      runsScheduled: true,
    });
    return keys;
  }

  const readTimeline = ({ body }: PageResponse) =>
    [...body.matchAll(/<span class="what">(<span>.*?)<span class="took">/g)].map(([, label = ""]) =>
      label.replaceAll(/<[^>]*>/g, "").trim(),
    );

  const readStepsTable = (output: string) =>
    (/^Steps\n.*\n((?:.+\n?)*)/m.exec(output)?.[1] ?? "")
      .trim()
      .split("\n")
      .map((line) => line.trim().split(/ {2,}/))
      .map(([name, kind, state]) => (kind === "requeue" ? name : `${name} ${state}`));

  const readConfirmation = (text: string) => ({
    named: JSON.parse(`[${/new step keys: (.*?)\./.exec(text)?.[1]}]`),
    warns: text.includes("interrupted"),
  });

  /** Compares every view with the story, and the confirmations with the keys that then change. */
  async function expectStory(ending: Ending): Promise<void> {
    const { id, keys, path } = await runToEnd(ending);
    const page = await browser.get(path);
    const story = ["reserve done", "quote done", ...ending.story];
    expect.soft(readTimeline(page)).toEqual(story);
    expect.soft(readStepsTable(await cli("job", `${id}`))).toEqual(story);

    const { named: later = ["charge"], unreached = [], warns = false } = ending;
    const named = ["quote", ...later];
    const form = { ...hiddenFields(page, "this step: quote"), action: "requeue-from" };
    const asked = await browser.post(path, form);
    const editPath = `/edit-payload?job=${id}&name=${ending.name ?? "order"}`;
    const edit = { payload: "{}", steps: "from=quote", ask: "1" };
    for (const text of [
      plain(asked),
      plain(await browser.post(editPath, edit)),
      await cli("requeue", `${id}`, "--from", "quote", "--dry-run"),
    ])
      expect.soft(readConfirmation(text)).toEqual({ named, warns });
    const fromStart = await cli("requeue", `${id}`, "--from-start", "--dry-run");
    expect.soft(readConfirmation(fromStart)).toEqual({ named: ["reserve", ...named], warns });

    await browser.post(path, { ...hiddenFields(asked, "confirmed"), confirmed: "yes" });
    const repeated = [...(await rerun(ending))].filter(([name]) => keys.has(name));
    for (const [name, key] of repeated) expect(key).not.toBe(keys.get(name));
    const unnamed = warns && later.length === 0 ? ["charge"] : [];
    expect(repeated.map(([name]) => name)).toEqual([
      ...named.filter((name) => !unreached.includes(name)),
      ...unnamed,
    ]);
  }

  return {
    admin,
    browser,
    cli,
    plain,
    readList,
    clickRequeue,
    runToEnd,
    rerun,
    readConfirmation,
    expectStory,
  };
}
