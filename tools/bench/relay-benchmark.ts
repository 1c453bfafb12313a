import { type Channel, connect } from "amqplib";
import { hasRabbitMq, startRabbitMq } from "../../test/examples/rabbitmq-server.js";
import {
  type BenchContext,
  type Benchmark,
  interleave,
  type ResultTable,
  summarize,
} from "./benchmark.js";
import type { BenchEntry } from "./contender.js";
import { type DrainRun, drainOnce } from "./drain.js";
import { checkArrivals, EXCHANGE, KEY_COUNT } from "./relay-events.js";

const RELAY = "the relay of examples/relay";
const BARE_PUBLISHER = "no queue: a publisher with the same window";

/** Measures events per second delivered to RabbitMQ, with and without the queue. */
export const relayBenchmark: Benchmark = {
  name: "relay",
  title: "A relay to RabbitMQ, in order and with confirmations",
  async run(bench): Promise<ResultTable> {
    if (!hasRabbitMq)
      return { columns: [], rows: [], notes: ["Skipped: rabbitmq-server is not installed."] };
    const broker = await startRabbitMq();
    try {
      return await compare(bench, broker.url);
    } finally {
      await broker.dispose();
    }
  },
};

async function compare(bench: BenchContext, broker: string): Promise<ResultTable> {
  const jobs = Math.min(bench.jobs, 50_000);
  const warmUp = Math.floor(jobs / 10);
  const events = jobs + warmUp;
  const scenario = (name: string, family: string, module: string) => {
    const settings = { broker, events };
    const entry: BenchEntry = { name, family, module, settings, database: "postgresql" };
    return { entry, runs: [] as DrainRun[] };
  };
  const scenarios = [
    scenario(RELAY, "relay", "contenders/relay.ts"),
    scenario(BARE_PUBLISHER, "bare_publisher", "contenders/bare-publisher.ts"),
  ];
  const connection = await connect(broker);
  // A failed round stops the broker. The connection error must not crash the other benchmarks.
  connection.on("error", () => undefined);
  const { version } = connection.connection.serverProperties;
  const channel = await connection.createChannel();
  await channel.assertExchange(EXCHANGE, "topic");
  await channel.assertQueue(EXCHANGE);
  await channel.bindQueue(EXCHANGE, EXCHANGE, "#");
  await interleave(scenarios, bench.rounds, async ({ entry, runs }, round) => {
    const task = { jobs, warmUp, handlerMs: 0, capMs: 300_000, countsStatements: true };
    const run = await drainOnce(bench, entry, task);
    checkArrivals(await consumeAll(channel), events);
    runs.push(run);
    bench.progress(
      `round ${round + 1}/${bench.rounds}  ${entry.name}: ${Math.round(run.jobsPerSecond)} events/s`,
    );
  });
  await connection.close();
  const keys = ["jobsPerSecond", "serverCpuUs", "nodeCpuUs", "statements"] as const;
  return {
    columns: ["events/s", "PostgreSQL CPU, µs/event", "node CPU, µs/event", "statements/event"],
    rows: scenarios.map(({ entry, runs }) => ({
      label: entry.name,
      cells: keys.map((key) => summarize(runs.map((run) => run[key]))),
    })),
    notes: [
      `${jobs.toLocaleString("en-US")} persistent messages with ${KEY_COUNT} keys, sent to a durable classic queue on RabbitMQ ${version}, which shares the same cores. A key's next event is sent once the previous one is confirmed.`,
      "The relay's events are enqueued before timing starts, and their rows are kept. The bare publisher generates its events in memory.",
      "Each round verifies that every event reached the broker exactly once, and in order within its key.",
    ],
  };
}

/** Consumes the broker's queue and returns the event numbers in arrival order. */
async function consumeAll(channel: Channel): Promise<readonly number[]> {
  const { messageCount } = await channel.checkQueue(EXCHANGE);
  const numbers: number[] = [];
  if (messageCount === 0) return numbers;
  await new Promise<void>((resolve, reject) => {
    const take: Parameters<Channel["consume"]>[1] = (message) => {
      if (message === null) return reject(new Error("The broker's queue was deleted."));
      if (numbers.push(JSON.parse(String(message.content)).data) === messageCount) resolve();
    };
    channel.consume(EXCHANGE, take, { noAck: true, consumerTag: EXCHANGE }).catch(reject);
  });
  await channel.cancel(EXCHANGE);
  return numbers;
}
