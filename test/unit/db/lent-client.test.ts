import { expect, test } from "vitest";
import { lendClient } from "../../../src/db/drivers/lent-client.js";

/** A client that remembers what it was sent. */
function createClient(answer: () => Promise<unknown> = () => Promise.resolve({ rows: [] })) {
  const sent: unknown[][] = [];
  let listeners = 0;
  const client = {
    query(...given: unknown[]) {
      sent.push(given);
      return answer();
    },
    on() {
      // Only the client itself can count.
      if (this !== client) throw new TypeError("Called on something else.");
      listeners += 1;
    },
  };
  return { client, sent, listeners: () => listeners };
}

type Lent = ReturnType<typeof createClient>["client"];

test("BEGIN and COMMIT take SQL along, and all else is sent as it is", async () => {
  const rows = [[], { rows: [{ backend: 7 }] }];
  const { client, sent } = createClient(() => Promise.resolve(rows));
  const lent = lendClient(client, () => ["select 1"]);
  const { query } = lent.client as Lent;
  await query({ text: "begin isolation level read committed", types: 1 }, []);
  expect(await lent.opened()).toEqual({ backend: 7 });
  await query({ text: "insert into t values ($1)" }, [1]);
  expect(lent.hasClosed()).toBe(false);
  lent.closeWith("select 2");
  await query({ text: "commit" }, []);
  expect(lent.hasClosed()).toBe(true);
  expect(sent).toEqual([
    [{ text: "begin isolation level read committed; select 1" }],
    [{ text: "insert into t values ($1)" }, [1]],
    [{ text: "select 2; commit" }],
  ]);
});

test("a refused opening is told to whoever asks for it, and not to Drizzle, which would keep the client", async () => {
  const refusal = Object.assign(new Error("no"), { code: "0A000" });
  const { client } = createClient(() => Promise.reject(refusal));
  const lent = lendClient(client, () => ["select 1"]);
  await (lent.client as Lent).query({ text: "begin" }, []);
  await expect(lent.opened()).rejects.toBe(refusal);
});

test("an opening whose connection is lost rejects, so that the pool replaces the client", async () => {
  const loss = new Error("Connection terminated unexpectedly");
  const { client } = createClient(() => Promise.reject(loss));
  const lent = lendClient(client, () => ["select 1"]);
  await expect((lent.client as Lent).query({ text: "begin" }, [])).rejects.toBe(loss);
});

test("its other functions are called on the client itself", () => {
  const { client, listeners } = createClient();
  const lent = lendClient(client, () => []).client as Lent;
  lent.on();
  expect(listeners()).toBe(1);
});
