import { createQueue, defineJob } from "drizzle-queue";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";

// The transform drops `note`, so it is not stored. Version 0.3.0 includes it in the input hash.
const user = z
  .object({ id: z.number(), note: z.string().optional(), plan: z.string().default("free") })
  .transform(({ id, plan }) => ({ id, plan }));
const row = { id: 1, note: "new", passwordHash: "secret" };
const loose = z.looseObject({ id: z.number() });
const idempotencyKey = ({ id }: { id: number }): string => String(id);

const queue = createQueue({
  jobs: {
    welcome: defineJob({ payload: user, idempotencyKey, on: "joined" }),
    audit: defineJob({ payload: loose, idempotencyKey, on: "joined" }),
  },
  messages: { joined: user },
});

/** What 0.3.0 stored for `row`, as a job with the key "1" and as a message with the key "a". */
const STORED_JOB_SQL = String.raw`
  insert into queue_jobs (queue, name, payload, payload_version, idempotency_key, input_hash)
  values ('default', 'welcome', '{"id":1,"note":"new","passwordHash":"secret"}', 1, '1',
    '\x5c2a8fa617cfab41e858d49b0e34fd980106c84ecd49d29ecffb62c12ef6ee37')
  returning id::int`;
const STORED_MESSAGE_SQL = String.raw`
  insert into queue_messages (name, key, value, idempotency_key, input_hash)
  values ('joined', '1', '{"id":1,"note":"new","passwordHash":"secret"}', 'a',
    '\xa019783bfb99269ae0a347f4b551112bd49aa89eb42b65c2829663ba860424df')`;

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

test("deduplicates against a job enqueued by 0.3.0 without an idempotency conflict", async () => {
  const id = (await fixture.rows(STORED_JOB_SQL))[0]?.["id"];
  expect(await queue.enqueueNow(fixture.db, "welcome", row)).toMatchObject({ id, created: false });
});

test("recognizes a duplicate of a message that release 0.3.0 sent", async () => {
  const send = (key: string, value = row) =>
    fixture.db.transaction((tx) => queue.send(tx, "joined", "1", value, { idempotencyKey: key }));
  await fixture.rows(STORED_MESSAGE_SQL);
  expect(await send("a")).toEqual({ created: false });
  expect(await send("b")).toEqual({ created: true });
  await expect(send("a", { ...row, note: "other" })).rejects.toMatchObject({
    code: "IDEMPOTENCY_CONFLICT",
  });
});
