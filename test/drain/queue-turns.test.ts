import { createQueue, defineJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { afterAll, expect, onTestFinished, test, vi } from "vitest";
import { z } from "zod";
import { forEveryJob, openFixture } from "../support/fixture.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

test("each due queue can get the first turn of a call, unless another has a more urgent job", async () => {
  const { db } = fixture;
  const queues = ["a", "b", "limited", "perKey"] as const;
  const jobIn = (name: string) => defineJob({ payload: z.string(), queue: name });
  const queue = createQueue({
    jobs: {
      a: jobIn("a"),
      b: jobIn("b"),
      limited: jobIn("limited"),
      perKey: defineJob({ payload: z.string(), queue: "perKey", limitKey: (key) => key }),
    },
    limits: { limited: { running: 5 }, perKey: { perKey: { running: 1 } } },
  });
  const started: string[] = [];
  const drain = createDrain({
    queue,
    db,
    queues: ["empty", ...queues],
    concurrency: 1,
    maxDuration: { minutes: 1 },
    handlers: forEveryJob(queue, ({ payload }: { payload: string }) => void started.push(payload)),
  });
  const findFirstQueue = async (urgent?: string) => {
    for (const name of queues)
      await queue.enqueueNow(db, name, name, { priority: name === urgent ? 0 : 5 });
    expect(await drain.now()).toMatchObject({ done: queues.length });
    return started.splice(0)[0] ?? "";
  };
  // The first claim of a limited queue only creates its row.
  await findFirstQueue();
  const random = vi.spyOn(Math, "random");
  onTestFinished(() => random.mockRestore());
  const firstQueues: string[] = [];
  for (const draw of [0.1, 0.3, 0.6, 0.9]) {
    random.mockReturnValue(draw);
    firstQueues.push(await findFirstQueue());
    expect(await findFirstQueue("b")).toBe("b");
  }
  expect(firstQueues.toSorted()).toEqual(queues);
});
