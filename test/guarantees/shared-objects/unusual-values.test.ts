/** The copy of a value must behave like the original, even if that depends on its identity. */
import { createQueue, defineJob, migratePayload } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { drainJobs, runHandler } from "drizzle-queue/testing";
import { afterAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { openFixture } from "../../support/fixture.js";

const createApp = (payload: z.ZodType) => createQueue({ jobs: { work: defineJob({ payload }) } });
const queue = createApp(z.unknown());
const fixture = await openFixture();
const { db } = fixture;
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

class Account {
  readonly #owner = "ann";
  getOwner(): string {
    return this.#owner;
  }
}

describe("an argument", () => {
  async function deliver(payload: unknown): Promise<unknown> {
    let seen: unknown;
    const work = (job: { payload: unknown }) => void (seen = job.payload);
    await runHandler({ queue, name: "work", payload, handlers: { work } });
    return seen;
  }

  const names = new WeakMap<object, string>();
  function named<T extends object>(value: T): T {
    names.set(value, "ann");
    return value;
  }

  test("may have a getter that looks its object up", async () => {
    const user = named({
      get name() {
        return names.get(this);
      },
    });
    expect(await deliver({ user })).toEqual({ user: { name: "ann" } });
  });

  test("may have a toJSON that looks its object up", async () => {
    const user = named({
      toJSON() {
        return names.get(this);
      },
    });
    expect(await deliver({ user })).toEqual({ user: "ann" });
  });

  test("may have a subclass of Date", async () => {
    class Day extends Date {
      override toJSON(): string {
        return this.toISOString().slice(0, 10);
      }
    }
    expect(await deliver({ on: new Day(0) })).toEqual({ on: "1970-01-01" });
  });

  test("that cannot be copied gets the error of its validation", async () => {
    const payload = new Proxy(
      {},
      {
        ownKeys() {
          throw new Error("No keys.");
        },
      },
    );
    await expect(deliver(payload)).rejects.toMatchObject({ code: "INVALID_PAYLOAD" });
  });

  test.each<[string, (payload: object) => unknown]>([
    [
      "a hidden property leads back to it",
      (it) => Object.defineProperty(it, "self", { value: it }),
    ],
    ["it has no prototype", (it) => Object.setPrototypeOf(it, null)],
  ])("is copied although %s", async (_, prepare) => {
    const payload = { id: 1 };
    prepare(payload);
    const schedules = { yearly: { job: "work" as const, cron: "0 0 1 1 *", payload } };
    await fixture.rows(
      "insert into queue_schedules (name, last_due_at, next_due_at) values ('yearly', now(), now() + interval '1 day')",
    );
    const running = createAdmin({ queue }).runSchedule(db, "yearly", { schedules });
    payload.id = 2;
    await running;
    expect(await fixture.rows("select payload from queue_jobs")).toEqual([{ payload: { id: 1 } }]);
  });

  test("named db keeps its identity, although it is a plain object", async () => {
    const callers: unknown[] = [];
    const mock = {
      transaction(run: (inner: unknown) => unknown) {
        callers.push(this);
        return db.transaction(run as never);
      },
    };
    await runHandler({
      queue,
      db: mock as never as typeof db,
      name: "work",
      payload: null,
      handlers: { work: ({ commit }) => commit(async () => {}) },
    });
    expect(callers).toHaveLength(1);
    expect(callers[0]).toBe(mock);
  });
});

describe("the value that migrate returns", () => {
  async function deliver<T>(migrated: T): Promise<T | undefined> {
    await queue.enqueueNow(db, "work", "old");
    const to = z.custom<T>((value) => typeof value === "object");
    const payload = migratePayload({ from: z.string(), to, migrate: () => migrated });
    let seen: T | undefined;
    const handlers = { work: (job: { payload: unknown }) => void (seen = job.payload as T) };
    await drainJobs({ queue: createApp(payload), db, handlers });
    return seen;
  }

  test("keeps its instances of classes", async () => {
    const seen = await deliver({ account: new Account(), at: new Date(0) });
    expect(seen?.account.getOwner()).toBe("ann");
    expect(seen?.at).toEqual(new Date(0));
  });

  test("is passed on as it is if a getter throws", async () => {
    const migrated = {
      get lazy(): never {
        throw new Error("Not loaded.");
      },
    };
    expect((await deliver(migrated)) === migrated).toBe(true);
  });

  test("is copied at every level, and may contain itself", async () => {
    const migrated = { id: 1, to: ["ann"], all: [] as unknown[] };
    migrated.all.push(migrated);
    const seen = await deliver(migrated);
    seen?.to.push("bob");
    expect(seen?.all[0]).toBe(seen);
    expect([seen?.to, migrated.to]).toEqual([["ann", "bob"], ["ann"]]);
  });
});
