import { describe, expect, inject, test } from "vitest";
import { expectExampleOutput, startProgram } from "./run-program.js";

/** What each example prints below the lines that name its databases. */
const expectedOutputs: Readonly<Record<string, string>> = {
  "transactional-enqueue": `
Committed: orders 1, jobs 1
The card was declined.
Rolled back: orders 1, jobs 1
Enqueued again: created false, it is queued already
After the second enqueue: orders 1, jobs 1
Rejected: INVALID_PAYLOAD at orderId
After the invalid payload: orders 2, jobs 1
`,
  "effect-once": `
Balance: 100
Invoice INV-7: a new job
Attempt 1: the power went off, rolled back
Balance: 100
Attempt 2: done
Balance: 120
Invoice INV-7: no new job, it is done
Balance: 120
`,
  "retries-and-verdicts": `
succeedsAtTheThird: done after 3 of 3 attempts
neverSucceeds: failed after 3 of 3 attempts: Error: still down
isNotWorthARetry: failed after 1 of 3 attempts: Error: 400: unknown customer
failsForGood: failed after 1 of 3 attempts: FailJob: the account was closed
waitsForItsTurn: done after 1 of 3 attempts
takesTooLong: failed after 1 of 3 attempts: ATTEMPT_TIMED_OUT: Job 6 ("takesTooLong"), attempt 1: it exceeded its timeout of 50 ms.
waitsForItsTurn was snoozed 2 times, which used no attempt.
`,
  "graceful-stop": `
Two jobs are running, one is queued.
polite: finished within the grace period
stop() resolved within its grace period and 2 s: true
Abandoned: 0
polite: done, attempts used: 1
stubborn: queued, attempts used: 0
polite: queued, attempts used: 0
`,
  operate: `
Ada's letter: failed, the post office is closed
Paused: 2 due, 1 failed
Cleo's letter: cancelled
Failed jobs: requeued
Still paused: 2 due, 0 failed
Sent to Ben
Sent to Ada
Resumed: 0 due, 0 failed
`,
  "audit-log": `
ada cancel [ 1 ]
1 entry
`,
  dashboard: `
Without a password: 401
The page of Ada's letter: Error: the post office is closed
Requeue: Requeued.
`,
  durable: `
20 orders, one worker
Killed 3 times with -9, in the middle of the work: true
Orders done: 20
payments: 20, for 20 orders
parcels: 20, for 20 orders
invoices: 20, for 20 orders
`,
  "fair-turns": `
Synced for bakery
Synced for florist
acme: 2 jobs running, 998 waiting
`,
  batches: `
One job failed after 2 attempts: 422 Unprocessable Content
Translated: TEA, HONEY
Texts in each call: 3, 3, 1, 1, 1, 1
`,
  schedules: `
One worker has stopped.
A job for each of 4 seconds: true
First second enqueued again: duplicate
`,
  shards: `
Without ranges: job ids 1, 1
Customers: 2, charges: 1, receipts: 1
With ranges: job ids 1000000000001, 2000000000001
Customers: 2, charges: 2, receipts: 2
`,
  otel: `
POST /sign-up
  enqueue welcome
    process welcome, retry, no ink
      write letter
    process welcome, done
      write letter
Traces: 1
`,
  "idempotent-http": `
Service: call 1, key INV-7: paid
Attempt 1: the response was lost
Service: call 2, key INV-7: rejected, already paid
Attempt 2: done
Calls: 2, payments: 1
`,
};

describe("example programs", () => {
  test.each(Object.entries(expectedOutputs))("%s prints the expected output", (name, expected) =>
    expectExampleOutput(startProgram(`${name}/main.ts`, inject("databaseUrl")), expected),
  );

  test("starts a temporary PostgreSQL server if DATABASE_URL is unset", async () => {
    const { code, output } = await startProgram("transactional-enqueue/main.ts", undefined).exit;
    const [database, ...lines] = output.split("\n");
    expect(lines.join("\n"), output).toBe(expectedOutputs["transactional-enqueue"]?.trimStart());
    expect(database).toMatch(/a throw-away server of this run/);
    expect(code).toBe(0);
  });

  test("fails without printing the password if DATABASE_URL is unreachable", async () => {
    const unreachableUrl = "postgres://nobody:secret@127.0.0.1:1/none";
    const { code, output } = await startProgram("transactional-enqueue/main.ts", unreachableUrl)
      .exit;
    expect(output).toContain("ECONNREFUSED");
    expect(output).not.toContain("secret");
    expect(code).toBe(1);
  });
});
