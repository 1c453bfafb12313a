import { randomUUID } from "node:crypto";
import { type Channel, connect } from "amqplib";
import { createWorker } from "drizzle-queue/worker";
import { afterAll, afterEach, beforeAll, describe, expect, inject, test, vi } from "vitest";
import { type Broker, createBroker } from "../../examples/relay/broker.js";
import { outbox, relayTo } from "../../examples/relay/outbox.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { requireInCi } from "../support/programs.js";
import { createTcpProxy } from "../support/tcp-proxy.js";
import { waitUntil } from "../support/wait-until.js";
import { hasRabbitMq, type RabbitMqServer, startRabbitMq } from "./rabbitmq-server.js";
import { startProgram } from "./run-program.js";

if (!requireInCi("rabbitmq-server", hasRabbitMq))
  process.stderr.write("The relay's tests are skipped: apt-get install rabbitmq-server\n");

const LONG_TIMEOUT = { timeoutMs: 60_000 };
let server: RabbitMqServer;
let fixture: Fixture;

async function withChannel<T>(act: (channel: Channel) => Promise<T>): Promise<T> {
  const connection = await connect(server.url, { noDelay: true });
  try {
    return await act(await connection.createChannel());
  } finally {
    await connection.close();
  }
}

/** Declares a durable exchange and binds a durable queue of the same name to all its messages. */
const declareExchangeAndQueue = (name: string) =>
  withChannel(async (channel) => {
    await channel.assertExchange(name, "topic");
    await channel.assertQueue(name);
    await channel.bindQueue(name, name, "#");
  });

const consumeAll = (name: string) =>
  withChannel(async (channel) => {
    const events: { messageId: string; key: string; data: number }[] = [];
    for (;;) {
      const message = await channel.get(name, { noAck: true });
      if (message === false) return events;
      events.push({
        ...JSON.parse(String(message.content)),
        messageId: message.properties.messageId,
      });
    }
  });

const enqueue = (keys: readonly string[], numbers: readonly number[]) =>
  fixture.db.transaction((tx) =>
    outbox.enqueueMany(
      tx,
      numbers.flatMap((data) =>
        keys.map((key) => ({
          name: "relay" as const,
          payload: { id: randomUUID(), key, type: "counted", data },
        })),
      ),
    ),
  );

async function startRelay(broker: Broker) {
  const worker = createWorker({
    queue: outbox,
    db: fixture.db,
    pollInterval: { milliseconds: 50 },
    instrumentation: fixture.spy.listener,
    handlers: relayTo(broker),
  });
  await worker.start();
  return worker;
}

const waitForDoneJobs = (count: number) =>
  waitUntil(
    `${count} jobs are done`,
    () => fixture.spy.all("job.done").length >= count,
    LONG_TIMEOUT,
  );
const waitForError = (text: string) =>
  fixture.spy.next(
    "attempt.errored",
    ({ error }) => error.message.includes(text),
    LONG_TIMEOUT.timeoutMs,
  );

describe.skipIf(!hasRabbitMq)("the RabbitMQ relay example", () => {
  beforeAll(async () => {
    fixture = await openFixture();
    server = await startRabbitMq();
  }, 120_000);
  afterEach(async () => {
    vi.unstubAllEnvs();
    await fixture.clear();
  });
  afterAll(async () => {
    await server?.dispose();
    await fixture.close();
  });

  test("publishes only events whose transaction committed", async () => {
    vi.stubEnv("AMQP_URL", server.url);
    const { code, output } = await startProgram("relay/main.ts", inject("databaseUrl")).exit;
    expect(output.split("\n").slice(1)).toEqual([
      "The refund was rolled back.",
      "Received: A-1 order.paid",
      "Received: A-1 order.packed",
      "Received: A-1 order.shipped",
      "",
    ]);
    expect(code).toBe(0);
  });

  test("republishes an event with the same id if the broker's confirmation is lost", async () => {
    await declareExchangeAndQueue("unconfirmed");
    const proxy = await createTcpProxy(server.url);
    {
      await using broker = createBroker(proxy.url, "unconfirmed");
      await using _ = await startRelay(broker);
      await enqueue(["a"], [1]);
      await waitForDoneJobs(1);
      proxy.stall("toClient");
      await enqueue(["a"], [2, 3]);
      await withChannel((channel) =>
        waitUntil(
          "the second event has arrived",
          async () => (await channel.checkQueue("unconfirmed")).messageCount >= 2,
          LONG_TIMEOUT,
        ),
      );
      const jobs = await fixture.rows<{ status: string }>(
        "select status from queue_jobs order by id",
      );
      expect(jobs.map(({ status }) => status)).toEqual(["done", "running", "queued"]);
      proxy.cut();
      proxy.resume();
      await waitForDoneJobs(3);
    }
    await proxy.close();
    const events = await consumeAll("unconfirmed");
    expect(events.map(({ data }) => data)).toEqual([1, 2, 2, 3]);
    expect(new Set(events.map(({ messageId }) => messageId)).size).toBe(3);
  });

  test("retries events until the exchange exists and a queue is bound to it", async () => {
    await using broker = createBroker(server.url, "late");
    await enqueue(["a"], [1, 2]);
    await using _ = await startRelay(broker);
    await waitForError("no exchange 'late'");
    await withChannel((channel) => channel.assertExchange("late", "topic"));
    await waitForError("No queue is bound");
    await declareExchangeAndQueue("late");
    await waitForDoneJobs(2);
    expect((await consumeAll("late")).map(({ data }) => data)).toEqual([1, 2]);
  });

  test("loses no event and preserves per-key order when the broker crashes with two workers running", {
    timeout: 240_000,
  }, async () => {
    await declareExchangeAndQueue("killed");
    const keys = ["a", "b", "c", "d", "e"];
    const numbers = Array.from({ length: 30 }, (_, index) => index);
    await using one = createBroker(server.url, "killed");
    await using other = createBroker(server.url, "killed");
    await using _one = await startRelay(one);
    await using _other = await startRelay(other);
    await enqueue(keys, numbers.slice(0, 25));
    await waitForDoneJobs(30);
    await Promise.all([server.crashAndRestart(), enqueue(keys, numbers.slice(25))]);
    // Skip the retry backoff that built up while the broker restarted.
    await fixture.rows(
      "update queue_jobs set available_at = now() where status = 'queued' and available_at > now()",
    );
    await waitForDoneJobs(keys.length * numbers.length);
    expect(fixture.spy.all("attempt.errored")).not.toEqual([]);
    const events = await consumeAll("killed");
    for (const key of keys) {
      const firstArrivals = new Set(
        events.filter((event) => event.key === key).map(({ data }) => data),
      );
      expect([...firstArrivals], key).toEqual(numbers);
    }
  });
});
