import { expect, test } from "vitest";
import type { Connection } from "../../../src/db/connections/connection.js";
import { tableNames } from "../../../src/db/table-names.js";
import { createClaimSender } from "../../../src/engine/claim/loop.js";
import type { SettleItem } from "../../../src/engine/settle/sql.js";
import { withLimit } from "../../../src/features/limits/sql.js";
import { FEATURE_SQL } from "../../../src/worker/feature-sql.js";
import { request } from "../../support/loops.js";

const item: SettleItem = {
  id: 1,
  leaseVersion: 1,
  claimedUs: 0,
  settlement: { kind: "complete" },
  recordsIdempotencyKey: false,
};

const SUMMARY_ROW = {
  tagged_row: '"summary",{"nowUs":0,"tookMs":1,"nextDueUs":null,"isFull":false}',
};

/**
 * Creates a claim sender that always has one pending outcome. `onStatement` receives each
 * statement's name, and can throw to simulate a server error.
 */
function createSender(onStatement: (name: string) => void) {
  const sent: string[] = [];
  const settled: unknown[] = [];
  const errors: string[] = [];
  const connection = {
    async run({ name }: { readonly name: string }) {
      const shortName = name.replace("drizzle_queue_", "");
      sent.push(shortName);
      onStatement(shortName);
      return shortName.includes("claim") || shortName.includes("scan") ? [SUMMARY_ROW] : [];
    },
  } as unknown as Connection;
  const send = createClaimSender({
    featureSql: FEATURE_SQL,
    tables: tableNames(),
    processedKeysMs: null,
    connectionFor: () => connection,
    async settle() {
      sent.push("settle alone");
      return { unsettled: new Map(), rows: [] };
    },
    piggybackOutcomes: (settle) =>
      void settle([item]).then(
        () => settled.push("written"),
        () => settled.push("errored"),
      ),
    adjustForOutcomes: (original) => original,
    onError: (statement) => errors.push(statement),
  });
  return { send, sent, settled, errors };
}

const nextTick = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));
const createServerError = () => Object.assign(new Error("refused"), { code: "40001" });

test("sends a pending outcome and a claim in one statement", async () => {
  const { send, sent, settled } = createSender(() => undefined);
  await send(request);
  await nextTick();
  await nextTick();
  expect([sent, settled]).toEqual([["complete_claim"], ["written"]]);
});

test("does not write job outcomes in the statement of a full scan, a claim by id or a concurrency-limited claim", async () => {
  const { send, sent } = createSender(() => undefined);
  const scan = { lookbackMs: null, exclusive: false, maxPoisonSuspects: 1 };
  await send({ ...request, scan });
  await send({ ...request, ids: [7] });
  await send(withLimit(request, { queue: "default", running: 1, starts: null, perMs: null }));
  expect(sent).toEqual(["scan", "claim_by_id", "limited_claim"]);
});

test("writes job outcomes in the claim's statement if the queue only has a rate limit", async () => {
  const { send, sent } = createSender(() => undefined);
  await send(withLimit(request, { queue: "default", running: null, starts: 1, perMs: 1 }));
  expect(sent).toEqual(["complete_limited_claim"]);
});

test("sends claim and outcome separately, and reports one error, if the combined statement fails", async () => {
  const { send, sent, settled, errors } = createSender((name) => {
    if (name === "complete_claim") throw createServerError();
  });
  await send(request);
  await nextTick();
  expect(sent).toEqual(["complete_claim", "settle alone", "claim"]);
  expect([settled, errors]).toEqual([["written"], ["settle"]]);
});

test("after a claim fails, the next claim's statement writes no job outcomes", async () => {
  let isWorking = false;
  const { send, sent, errors } = createSender((name) => {
    if (name.includes("claim") && !isWorking) throw createServerError();
  });
  await expect(send(request)).rejects.toThrow("refused");
  isWorking = true;
  sent.length = 0;
  await send(request);
  await send(request);
  expect(sent).toEqual(["claim", "complete_claim"]);
  // The claim loop is responsible for reporting the second error.
  expect(errors).toEqual(["settle"]);
});
