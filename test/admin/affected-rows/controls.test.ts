import { test } from "vitest";
import { CLOSE_RECEIPT } from "../../../src/operator/seen/receipts-sql.js";
import { admin, openTables, override, PAST, queue, row, throttle } from "./fixture.js";

const { db, executor, expectRows } = await openTables();
const pause = (name: string) => row("controls", { queue: name, paused_at: PAST });
const subject = { queue: "api", limitKey: "acme" };

test("pausing a paused queue keeps the time of the pause", () =>
  expectRows(() => admin.pauseQueue(db, "api"), { unchanged: [pause("api")] }));

test("resuming a queue leaves its limits and other queues alone", () =>
  expectRows(() => admin.resumeQueue(db, "api"), {
    deleted: [pause("api")],
    unchanged: [pause("default"), override("api", "acme")],
  }));

test("a queue whose name looks like the key of a limit is not taken for it", async () => {
  await expectRows(() => admin.resumeQueue(db, "{api,other}"), {
    unchanged: [override("api", "other")],
  });
  await expectRows(() => admin.setLimit(db, subject, null), { unchanged: [pause("{api,acme}")] });
});

test("setting the same limit again writes nothing", () =>
  expectRows(() => admin.setLimit(db, subject, { running: 2 }), {
    unchanged: [override("api", "acme")],
  }));

test("removing a limit leaves those of other queues and keys alone", () =>
  expectRows(() => admin.setLimit(db, subject, null), {
    deleted: [override("api", "acme")],
    unchanged: [override("api", "other"), override("other", "acme"), pause("api")],
  }));

test.each([
  [subject, "acme"],
  [{ queue: "api" }, ""],
])(
  "clearThrottle(%j) leaves other queues, other keys and the rate usage alone",
  async (target, key) => {
    await expectRows(() => admin.clearThrottle(db, target), {
      deleted: [throttle("api", key)],
      unchanged: [throttle("other", key), throttle("api", "other"), throttle("api", key, null)],
    });
  },
);

test("setThrottle changes no other throttle, not even the same queue's", () =>
  expectRows(() => admin.setThrottle(db, { queue: "api" }, { duration: { hours: 1 } }), {
    unchanged: [throttle("api", ""), throttle("other", ""), throttle("api", "acme"), pause("api")],
  }));

test("deleting a form's receipt also deletes old ones, but no recent one and no message", () => {
  const message = (name: string, key: string) =>
    row("messages", { name, key: "", value: 1, idempotency_key: key });
  return expectRows(
    () =>
      executor.run(
        CLOSE_RECEIPT(queue.tables, {
          key: "2021 a",
          before: "2020",
          result: null,
          withdraws: true,
        }),
      ),
    {
      deleted: [message("", "2021 a"), message("", "2019 a")],
      unchanged: [message("", "2021 b"), message("paid", "2021 a"), message("paid", "2019 a")],
    },
  );
});
