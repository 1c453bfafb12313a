import { once } from "node:events";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import type { drizzle as drizzleNeonHttp } from "drizzle-orm/neon-http";
import { pgTable, text } from "drizzle-orm/pg-core";
import { createQueue, defineJob, defineJobs } from "drizzle-queue";
import pg from "pg";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { z } from "zod";
import { type Fixture, openFixture } from "../support/fixture.js";
import { installFixture } from "../support/matrix/install-fixture.js";

interface HttpQuery {
  readonly query: string;
  readonly params: unknown[];
}

/** Starts a local server that emulates Neon's HTTP endpoint for the test database. */
async function startHttpProxy(databaseUrl: string): Promise<Server> {
  const run = async (client: pg.Client, { query, params }: HttpQuery) => {
    const types = { getTypeParser: () => (value: string) => value };
    const { fields, rows, rowCount, command } = await client.query({
      text: query,
      values: params,
      rowMode: "array",
      types: types as pg.CustomTypesConfig,
    });
    return { fields, rows, rowCount, command };
  };
  const handleRequest = async (body: HttpQuery | { readonly queries: readonly HttpQuery[] }) => {
    const client = new pg.Client({ connectionString: databaseUrl });
    await client.connect();
    try {
      if (!("queries" in body)) return await run(client, body);
      await client.query("begin");
      const results: object[] = [];
      for (const query of body.queries) results.push(await run(client, query));
      await client.query("commit");
      return { results };
    } finally {
      await client.end();
    }
  };
  const server = createServer((request, response) => {
    const chunks: Buffer[] = [];
    request.on("data", (chunk: Buffer) => chunks.push(chunk));
    request.on("end", () => {
      handleRequest(JSON.parse(Buffer.concat(chunks).toString())).then(
        (result) => response.end(JSON.stringify(result)),
        (error: Error & { code?: string }) =>
          response.writeHead(400).end(JSON.stringify({ message: error.message, code: error.code })),
      );
    });
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  return server;
}

const payload = z.object({ n: z.number() });
const queue = createQueue({
  jobs: defineJobs({
    plain: defineJob({ payload }),
    keyed: defineJob({ payload, idempotencyKey: () => "one" }),
    ordered: defineJob({ payload, orderingKey: () => "one" }),
    latest: defineJob({
      payload,
      orderingKey: () => "one",
      debounce: { delay: { milliseconds: 1 }, maxDelay: { milliseconds: 1 } },
    }),
    limited: defineJob({ payload, queue: "limited", limitKey: () => "one" }),
  }),
  limits: { limited: { perKey: { running: 1 } } },
});
const notes = pgTable("notes", { text: text().notNull() });

describe.each(["neon-http", "neon-http-v1"])("enqueuing over HTTP on %s", (driverFixture) => {
  let fixture: Fixture;
  let proxy: Server;
  let db: ReturnType<typeof drizzleNeonHttp>;
  beforeAll(async () => {
    fixture = await openFixture();
    await fixture.rows("create table notes (text text not null)");
    proxy = await startHttpProxy(fixture.url);
    const folder = join(installFixture(`test/support/matrix/${driverFixture}`), "node_modules");
    const load = async (file: string) => import(pathToFileURL(join(folder, file)).href);
    const { neon, neonConfig } = await load("@neondatabase/serverless/index.mjs");
    // Set the endpoint first, so that the driver never contacts another host.
    neonConfig.fetchEndpoint = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}/sql`;
    const { drizzle } = await load("drizzle-orm/neon-http/index.js");
    db = drizzle({ client: neon(fixture.url) });
  });
  beforeEach(async () => {
    await fixture.clear();
    await fixture.rows("truncate notes");
  });
  afterAll(async () => {
    proxy.close();
    await fixture.close();
  });

  const jobs = () => fixture.rows<{ id: string; name: string }>("select id, name from queue_jobs");
  const countNotes = async () => (await fixture.rows("select from notes")).length;

  test("enqueueNow adds a job", async () => {
    const { id, created } = await queue.enqueueNow(db, "keyed", { n: 1 });
    expect(created).toBe(true);
    expect(await queue.enqueueNow(db, "keyed", { n: 1 })).toMatchObject({ id, created: false });
  });

  test("db.batch() inserts jobs together with the app's own row", async () => {
    const results = await db.batch([
      db.insert(notes).values({ text: "a" }),
      queue.enqueueInBatch(db, "plain", { n: 1 }),
      queue.enqueueInBatch(db, "plain", { n: 2 }, { delay: { minutes: 1 } }),
      queue.enqueueInBatch(db, "keyed", { n: 3 }),
      queue.enqueueInBatch(db, "ordered", { n: 4 }),
      queue.enqueueInBatch(db, "ordered", { n: 5 }),
    ]);
    const found = await jobs();
    expect(found.map(({ name }) => name)).toEqual([
      "plain",
      "plain",
      "keyed",
      "ordered",
      "ordered",
    ]);
    expect(results[1].rows).toEqual([{ id: found[0]?.id, created: true }]);
    expect(await countNotes()).toBe(1);
  });

  test("enqueueInBatch deduplicates by idempotency key, and fails the batch on a different payload", async () => {
    const { id } = await queue.enqueueNow(db, "keyed", { n: 1 });
    const [, { rows }] = await db.batch([
      db.insert(notes).values({ text: "a" }),
      queue.enqueueInBatch(db, "keyed", { n: 1 }),
    ]);
    expect(rows).toEqual([{ id: String(id), created: false }]);
    const conflicting = db.batch([
      db.insert(notes).values({ text: "b" }),
      queue.enqueueInBatch(db, "keyed", { n: 2 }),
    ]);
    await expect(conflicting).rejects.toThrow(/IDEMPOTENCY_CONFLICT/);
    expect(await countNotes()).toBe(1);
  });

  test("enqueueInBatch supports the debounce and limitKey options", async () => {
    const [first, second] = await db.batch([
      queue.enqueueInBatch(db, "latest", { n: 1 }),
      queue.enqueueInBatch(db, "latest", { n: 2 }),
      queue.enqueueInBatch(db, "limited", { n: 3 }),
    ]);
    expect(first.rows).toEqual([{ id: expect.any(String), created: true }]);
    expect(second.rows).toEqual([{ ...first.rows[0], created: false }]);
    expect(
      await fixture.rows(
        "select payload, fair_key is not null as has_key from queue_jobs order by id",
      ),
    ).toEqual([
      { payload: { n: 2 }, has_key: false },
      { payload: { n: 3 }, has_key: true },
    ]);
  });

  test("enqueueInBatch throws on an invalid payload or database before sending anything", () => {
    const errorWithCode = (code: string) => expect.objectContaining({ code });
    expect(() => queue.enqueueInBatch(db, "plain", { n: "1" } as never)).toThrow(
      errorWithCode("INVALID_PAYLOAD"),
    );
    expect(() => queue.enqueueInBatch(fixture.db as never, "plain", { n: 1 })).toThrow(
      /has batch\(\)/,
    );
  });
});
