import { expect, test } from "vitest";
import { TransactionClient } from "../../../src/db/drivers/transaction-client.js";

/** The members of our pipelined query that a node-postgres client uses. */
interface Pipeline {
  readonly text: string;
  handleCommandComplete(message: { text: string }): void;
  handleError(error: Error): void;
}

/**
 * Creates a fake client that records its queries. In each pipeline, `successCount` statements
 * succeed and the next fails with `error`.
 */
function createClient(error = new Error("unused"), successCount = 0) {
  const sent: string[] = [];
  let listeners = 0;
  const client = {
    query(query: object) {
      const pipeline = query as Pipeline;
      sent.push(pipeline.text);
      for (let n = 0; n < successCount; n += 1)
        pipeline.handleCommandComplete({ text: "SELECT 0" });
      pipeline.handleError(error);
      return Promise.resolve();
    },
    on() {
      // Detects a call whose `this` is the wrapper instead of the client.
      if (this !== client) throw new TypeError("Called on something else.");
      listeners += 1;
    },
  };
  return { client, sent, listeners: () => listeners };
}

type FakeClient = ReturnType<typeof createClient>["client"];

const BEGIN = { text: "begin" };
const GUARD = { name: "guard", text: "select $1", values: ["secret"] };

test("reports the error of a pipelined COMMIT to Drizzle without sending a second COMMIT", async () => {
  const violation = Object.assign(new Error("deferred"), { code: "23503" });
  const { client, sent } = createClient(violation, 1);
  const borrowed = new TransactionClient(client);
  const guard = borrowed.runBeforeCommit([GUARD]);
  await expect(borrowed.proxy.query({ text: "commit" })).rejects.toBe(violation);
  expect(await guard).toEqual([[]]);
  expect(sent).toEqual(["select $1; commit"]);
});

test("if a statement pipelined with COMMIT fails, the error names it but omits its parameters", async () => {
  const cause = Object.assign(new Error('invalid input: "secret"'), { code: "22P02" });
  const borrowed = new TransactionClient(createClient(cause).client);
  const guard = borrowed.runBeforeCommit([GUARD]);
  borrowed.flush();
  await expect(guard).rejects.toMatchObject({
    message: "Failed query: guard: invalid input\nparams: not shown",
    cause,
  });
});

test("a failed BEGIN is reported inside the transaction callback, so Drizzle still releases the client", async () => {
  const serverError = Object.assign(new Error("no"), { code: "0A000" });
  const { client } = createClient(serverError);
  const borrowed = new TransactionClient(client, () => ["select 1"]);
  await borrowed.proxy.query(BEGIN);
  await expect(borrowed.beginRow).rejects.toBe(serverError);
});

test("BEGIN throws if the connection is lost, so that the pool replaces the client", async () => {
  const loss = new Error("Connection terminated unexpectedly");
  const { client } = createClient(loss);
  const borrowed = new TransactionClient(client, () => ["select 1"]);
  await expect(borrowed.proxy.query(BEGIN)).rejects.toBe(loss);
});

test("a COPY stream passed to query() is returned unwrapped and sent in order with the other queries", async () => {
  const sent: string[] = [];
  const client = {
    query(query: { text: string }) {
      sent.push(query.text);
      return "submit" in query ? query : Promise.resolve();
    },
  };
  const borrowed = new TransactionClient(client as never).proxy as typeof client;
  const copy = { text: "copy", submit() {} };
  const before = [borrowed.query({ text: "first" }), borrowed.query({ text: "second" })];
  expect(borrowed.query(copy)).toBe(copy);
  await Promise.all([...before, borrowed.query({ text: "last" })]);
  expect(sent).toEqual(["first", "second", "copy", "last"]);
});

test("the transaction's client wrapper forwards methods other than query() to the underlying client", () => {
  const { client, listeners } = createClient();
  const borrowed = new TransactionClient(client).proxy as FakeClient;
  borrowed.on();
  expect(listeners()).toBe(1);
});
