import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { z } from "zod";
// Load this module before fake timers are installed.
import "../../../src/features/results/job-stream.js";

const queue = createQueue({ jobs: defineJobs({ report: defineJob({ payload: z.void() }) }) });

/** A fake database whose only job never finishes. */
let db: { execute(): Promise<unknown>; selectDistinctOn(): void };
let polls: number;

beforeEach(() => {
  vi.useFakeTimers();
  polls = 0;
  db = {
    async execute() {
      polls += 1;
      const job = JSON.stringify({ id: 7, name: "report", key: null, status: "running" });
      return [{ job, writers: null }];
    },
    selectDistinctOn: () => undefined,
  };
});
afterEach(() => vi.useRealTimers());

const openStream = async (signal?: AbortSignal) => {
  const request = new Request("https://app.example/", signal && { signal });
  const response = await queue.watch(db, 7).toResponse(request);
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  const read = async (): Promise<string> => (await reader?.read())?.value ?? "";
  await read();
  await vi.advanceTimersByTimeAsync(0);
  expect(await read()).toContain('"status":"running"');
  return { reader, read };
};

test("a job's event stream stops querying the database when the client cancels it", async () => {
  const { reader } = await openStream();
  await reader?.cancel();
  await vi.advanceTimersByTimeAsync(0);
  expect(vi.getTimerCount()).toBe(0);
});

test("a job's event stream stops querying the database when the request is aborted", async () => {
  const controller = new AbortController();
  const { reader } = await openStream(controller.signal);
  controller.abort();
  await vi.advanceTimersByTimeAsync(0);
  expect(vi.getTimerCount()).toBe(0);
  expect(await reader?.read()).toEqual({ done: true, value: undefined });
});

test("sends a keep-alive comment every 5 seconds, within Bun.serve's 10-second idle timeout", async () => {
  const { reader, read } = await openStream();
  for (let beats = 0; beats < 3; beats += 1) {
    const next = read();
    await vi.advanceTimersByTimeAsync(5_000);
    expect(await next).toBe(":\n\n");
  }
  await reader?.cancel();
});

test("a job's event stream stops querying after five minutes, even if the client never disconnects", async () => {
  await openStream();
  await vi.advanceTimersByTimeAsync(300_001);
  expect(vi.getTimerCount()).toBe(0);
  const before = polls;
  await vi.advanceTimersByTimeAsync(60_000);
  expect(polls).toBe(before);
});
