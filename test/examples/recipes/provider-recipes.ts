/** The recipes that call a service, as they are printed, each wired to a fake provider. */
import { randomUUID } from "node:crypto";
import { streamText } from "ai";
import { MockLanguageModelV3 } from "ai/test";
import { integer, pgTable } from "drizzle-orm/pg-core";
import { createQueue, defineJob, FailJob, SnoozeJob, StepFailedError } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { transformSync } from "esbuild";
import { z } from "zod";
import { createHandlers as createAgent } from "../../../examples/agent/agent.js";
import { startTurn } from "../../../examples/agent/history.js";
import { createModel } from "../../../examples/agent/model.js";
import { queue as agentQueue } from "../../../examples/agent/queue.js";
import * as quotas from "../../../examples/recipes/quotas.js";
import { outbox, relayTo } from "../../../examples/relay/outbox.js";
import { codeBlocks, readPage } from "../../docs/pages.js";
import { db } from "./app.js";
import { type Provider, retryAfterSeconds, snoozeIfLimited } from "./provider.js";

/** Stands for a client that a recipe leaves to the reader. It throws unless the call succeeds. */
export type Call = (method: "GET" | "HEAD" | "POST", path: string, key?: string) => Promise<void>;

interface Setup {
  readonly provider: Provider;
  readonly call: Call;
  /** Runs the recipe's block with these names in scope, and returns the value of `result`. */
  readonly run: <T>(bindings: object, result?: string) => Promise<T>;
}

interface App {
  readonly queue: object;
  readonly handlers: unknown;
}

export interface Recipe {
  readonly name: string;
  /** The page, and some text of the block. Absent if the recipe is imported from examples/. */
  readonly block?: readonly [page: string, marker: string];
  /** Enqueues the recipe's jobs. */
  readonly start: (setup: Setup) => Promise<App>;
  /** What the provider must have done in the end, in any order. */
  readonly work: readonly string[];
  /** The requests that the provider allows in each period. By default, one. */
  readonly quota?: number;
  /** After a longer wait, jobs fail and must be requeued. By default, there is no such limit. */
  readonly outlastsSeconds?: number;
  /** How many jobs fail as they should, because the provider turns their work down. */
  readonly declined?: number;
  /** The manual says that its call may repeat. */
  readonly mayRepeat?: true;
  /** It retries at its own pace, whatever `Retry-After` says. */
  readonly polls?: true;
}

/** The block's imports are replaced by `bindings`. So is the constant `vectorsOf`, a stand-in. */
export function runBlock<T>(block: Recipe["block"], bindings: object, result = ""): Promise<T> {
  if (block === undefined) throw new Error("The recipe has no block.");
  const [page, marker] = block;
  const found = codeBlocks(readPage(page)).find(({ code }) => code.includes(marker));
  if (found === undefined) throw new Error(`${page} has no block with ${marker}.`);
  const body = found.code.replaceAll(/^import .*$|^export |^const vectorsOf .*$/gm, "");
  const { code } = transformSync(`async function main() {\n${body}\nreturn ${result};\n}`, {
    loader: "ts",
  });
  const library = { createQueue, defineJob, defineHandlers, FailJob, SnoozeJob, StepFailedError };
  const scope = { ...library, z, db, snoozeIfLimited, console: { log() {} }, ...bindings };
  // oxlint-disable-next-line typescript/no-implied-eval -- The manual's own text is what is tested.
  return new Function(...Object.keys(scope), `${code}; return main();`)(...Object.values(scope));
}

const DEFAULT_RETRIES_SECONDS = 32 * 60;
const IDS = ["a", "b"];
const forEachId = (...prefixes: string[]): string[] =>
  prefixes.flatMap((prefix) => IDS.map((id) => `${prefix}${id}`));

export const CREATE_APP_TABLES = `create table accounts (user_id int);
  create table embeddings (vector int[]);
  create table quotas (key text primary key, allowance bigint not null, used bigint not null default 0,
    period text not null default 'month', resets_at timestamptz not null default now())`;
const accounts = pgTable("accounts", { userId: integer("user_id") });
const embeddings = pgTable("embeddings", { vector: integer("vector").array() });

const payload = z.object({ reportId: z.string() });
const queue = createQueue({ jobs: { report: defineJob({ payload }) } });

async function enqueueReports(handlers: unknown): Promise<App> {
  for (const reportId of IDS) await queue.enqueueNow(db, "report", { reportId });
  return { queue, handlers };
}

/** For a block that defines the handler of `report`. */
const startReports = async ({ run, provider: { fetch } }: Setup): Promise<App> =>
  enqueueReports(await run({ queue, fetch, save() {} }, "handlers"));

/** For a block that is the body of a handler. */
const startFragment =
  (bind: (id: string, call: Call) => object) =>
  ({ run, call }: Setup): Promise<App> =>
    enqueueReports(
      defineHandlers(queue, db, {
        report: ({ payload: { reportId }, step }) => run<void>({ step, ...bind(reportId, call) }),
      }),
    );

const startTrips = (hasSeats: boolean) =>
  startFragment((to, call) => ({
    payload: { to },
    bookHotel: (_: string, key: string) => call("POST", `/hotel/${to}`, key),
    cancelHotel: (_: unknown, key: string) => call("POST", `/cancel/${to}`, key),
    async bookFlight(_: string, key: string) {
      await call(hasSeats ? "POST" : "HEAD", `/flight/${to}`, key);
      if (!hasSeats) throw new FailJob("Declined.");
    },
  }));

/** The example enqueues a demo order when it is imported, so the test imports it first. */
export const importPayments = () => import("../../../examples/recipes/payment-key.js");

const startOrders =
  (isInStock: boolean) =>
  async ({ provider, call }: Setup): Promise<App> => {
    const app = await importPayments();
    const has = async (path: string): Promise<boolean> => {
      await call("HEAD", `/find${path}`);
      return provider.work.includes(path);
    };
    const idOf = (key: string): string => key.split(":")[2] ?? "";
    Object.assign(app.services, {
      charge: (_, key) => call("POST", `/charge/${idOf(key)}`, key).then(() => idOf(key)),
      findCharge: async (key) => ((await has(`/charge/${idOf(key)}`)) ? idOf(key) : undefined),
      refund: (id, key) => call("POST", `/refund/${id}`, key),
      hasRefunded: (id) => has(`/refund/${id}`),
      async ship(_, id, key) {
        await call(isInStock ? "POST" : "HEAD", `/ship/${id}`, key);
        if (!isInStock) throw new FailJob("Declined.");
      },
      hasShipped: (id) => has(`/ship/${id}`),
    } satisfies Partial<typeof app.services>);
    const order = { tenant: "acme", id: "a" };
    await db.insert(app.orders).values({ ...order, paymentNumber: 1 });
    await app.queue.enqueueNow(db, "checkout", { order, cents: 500 });
    return app;
  };

export const IMPORT_PAGES: Recipe = {
  name: "Continue after a deploy",
  block: ["docs/guide/recipes.md", "importPages"],
  async start({ run, provider: { fetch } }) {
    const app = await run<App>({ fetch }, "{ queue, handlers }");
    await run({ fetch }, 'queue.enqueueNow(db, "importPages", { from: 1, to: 100 })');
    return app;
  },
  work: Array.from({ length: 100 }, (_, index) => `/import/${index + 1}`),
  quota: 40,
};

export const RECIPES: readonly Recipe[] = [
  IMPORT_PAGES,
  {
    name: "Send an email once",
    block: ["docs/guide/recipes.md", "mail.example.com"],
    start: startReports,
    work: IDS.map((id) => `/send {"reportId":"${id}"}`),
  },
  {
    name: "Back off after a 429",
    block: ["docs/guide/concurrency.md", "snoozeIfLimited"],
    start: startReports,
    work: forEachId("/"),
  },
  {
    name: "Write a handler",
    block: ["docs/guide/workers.md", "The report is gone."],
    start: startReports,
    work: forEachId("/"),
    outlastsSeconds: DEFAULT_RETRIES_SECONDS,
  },
  {
    name: "Snooze",
    block: ["docs/guide/retries.md", "not ready yet"],
    start: startReports,
    work: forEachId("/exports/"),
    outlastsSeconds: DEFAULT_RETRIES_SECONDS,
  },
  {
    name: "Custom backoff",
    block: ["docs/guide/retries.md", "retryAfterSeconds"],
    async start({ run, provider }) {
      const callApi = defineJob({ payload: z.url() });
      const queue = createQueue({
        jobs: { callApi: await run<typeof callApi>({ retryAfterSeconds }, "callApi") },
      });
      for (const id of IDS) await queue.enqueueNow(db, "callApi", `https://example.com/${id}`);
      const handlers = defineHandlers(queue, db, {
        async callApi({ payload: url }) {
          const response = await provider.fetch(url);
          if (!response.ok) throw new Error("Request failed", { cause: response });
        },
      });
      return { queue, handlers };
    },
    work: forEachId("/"),
  },
  {
    name: "Steps",
    block: ["docs/guide/steps.md", "stripe.customers.create"],
    start: startFragment((email, call) => {
      const create = (_: object, options: { idempotencyKey: string }) =>
        call("POST", `/customer/${email}`, options.idempotencyKey);
      return { stripe: { customers: { create } }, email, accounts, userId: 1 };
    }),
    work: forEachId("/customer/"),
  },
  {
    name: "Retry a step, and catch its error",
    block: ["docs/guide/steps.md", "card_declined"],
    start: startFragment((id, call) => ({
      charge: (key: string) => call("POST", `/card/${id}`, key),
      sendInvoice: (key: string) => call("POST", `/invoice/${id}`, key),
    })),
    work: forEachId("/card/"),
  },
  {
    name: "Abort a step",
    block: ["docs/guide/steps.md", 'step("email", sendInvoice)'],
    async start({ run, call, provider: { fetch } }) {
      const sendInvoice = (key: string) => call("POST", "/invoice", key);
      return enqueueReports(await run({ queue, fetch, sendInvoice }, "handlers"));
    },
    work: IDS.flatMap(() => ["/", "/invoice"]),
    quota: 2,
    outlastsSeconds: DEFAULT_RETRIES_SECONDS,
  },
  {
    name: "A saga",
    block: ["docs/guide/workflow-recipes.md", "bookHotel"],
    start: startTrips(true),
    work: forEachId("/hotel/", "/flight/"),
    quota: 3,
  },
  {
    name: "A saga that compensates",
    block: ["docs/guide/workflow-recipes.md", "bookHotel"],
    start: startTrips(false),
    work: forEachId("/hotel/", "/cancel/"),
    quota: 3,
    declined: IDS.length,
  },
  {
    name: "A payment",
    start: startOrders(true),
    work: ["/charge/a", "/ship/a"],
    quota: 3,
  },
  {
    name: "A payment that is refunded",
    start: startOrders(false),
    work: ["/charge/a", "/refund/a"],
    quota: 3,
    declined: 1,
  },
  {
    name: "Quotas by weight",
    async start({ call }) {
      // One token for each job, so a job that paid twice would wait for next month.
      await db.insert(quotas.quotas).values(IDS.map((key) => ({ key, allowance: 1 })));
      for (const customer of IDS) await quotas.queue.enqueueNow(db, "ask", { customer, tokens: 1 });
      const handlers = quotas.createHandlers(db, ({ customer }) => call("GET", `/${customer}`));
      return { queue: quotas.queue, handlers };
    },
    work: forEachId("/"),
  },
  {
    name: "Batch handlers",
    block: ["docs/reference/batches.md", "vectorsOf"],
    async start({ run, call, provider }) {
      async function vectorsOf(texts: string[]) {
        // The first call uses up the quota, so that the bulk call is refused.
        if (provider.requests === 0) await call("HEAD", "/models");
        await call("HEAD", "/embed");
        provider.work.push(...texts.map((text) => `/embed/${text}`));
        return texts.map((text) => (text ? [text.length] : null));
      }
      return run({ vectorsOf, embeddings }, "{ queue, handlers }");
    },
    work: ["/embed/tea", "/embed/honey", "/embed/"],
    declined: 1,
  },
  {
    name: "Call revalidateTag from a job",
    block: ["docs/reference/runtimes.md", "function revalidate("],
    async start({ run, provider: { fetch } }) {
      const process = { env: { APP_URL: "https://example.com" } };
      const revalidate = await run<(job: object) => Promise<void>>(
        { fetch, process },
        "revalidate",
      );
      return enqueueReports(
        defineHandlers(queue, db, {
          report: ({ payload, signal }) =>
            revalidate({ payload: { tag: payload.reportId }, signal }),
        }),
      );
    },
    work: forEachId("/api/revalidate "),
    outlastsSeconds: DEFAULT_RETRIES_SECONDS,
    mayRepeat: true,
  },
  {
    name: "Relay to a broker",
    async start({ call }) {
      for (const type of IDS)
        await outbox.enqueueNow(db, "relay", { id: randomUUID(), key: "A7", type, data: null });
      const handlers = relayTo({
        // The key stands for the consumer, which drops ids that it has seen.
        publish: ({ id, routingKey }) => call("POST", `/${routingKey}`, id),
        async [Symbol.asyncDispose]() {},
      });
      return { queue: outbox, handlers };
    },
    work: forEachId("/"),
    polls: true,
  },
  {
    name: "Output and logs",
    block: ["docs/guide/results.md", "streamText"],
    async start({ run, call }) {
      const stream = (options: { prompt: string; abortSignal: AbortSignal }) => {
        const model = new MockLanguageModelV3({
          async doStream({ prompt }) {
            await call("GET", `/${options.prompt}`);
            // From its third reply on, the scripted model calls no tool.
            const reply = { role: "assistant" as const, content: [] };
            return createModel(0).doStream({ prompt: [...prompt, reply, reply] });
          },
        });
        return streamText({ ...options, model, onError() {} });
      };
      for (const id of IDS) await run({}, `queue.enqueueNow(db, "answer", "${id}")`);
      return run({ streamText: stream }, "{ queue, handlers }");
    },
    work: forEachId("/"),
  },
  {
    name: "An agent",
    async start({ provider }) {
      await startTurn(db, "chat", { id: "1", role: "user", parts: [{ type: "text", text: "Hi" }] });
      const model = new MockLanguageModelV3({
        async doStream(options) {
          const round = options.prompt.filter(({ role }) => role === "assistant").length;
          const response = await provider.fetch(`https://example.com/round/${round}`);
          if (!response.ok) throw new Error(`HTTP ${response.status}`);
          return createModel(0).doStream(options);
        },
      });
      return { queue: agentQueue, handlers: createAgent(db, model) };
    },
    work: ["/round/0", "/round/1", "/round/2"],
    // It gives up early, because its user is waiting.
    outlastsSeconds: 5,
  },
];
