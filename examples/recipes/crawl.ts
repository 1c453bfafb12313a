/** A crawl that grows as its pages find links, and runs one job when its last page has ended. */
import { and, eq } from "drizzle-orm";
import { index, pgTable, primaryKey, text } from "drizzle-orm/pg-core";
import { cancelledJob, createQueue, defineJob, failedJob, type TxOf } from "drizzle-queue";
import { defineHandlers } from "drizzle-queue/worker";
import { z } from "zod";
import { db } from "./db.js";

export const crawls = pgTable("crawls", { id: text("id").primaryKey() });
export const pages = pgTable(
  "pages",
  {
    crawl: text("crawl").notNull(),
    url: text("url").notNull(),
    status: text("status").notNull().default("open"),
  },
  (table) => [
    primaryKey({ columns: [table.crawl, table.url] }),
    index().on(table.crawl, table.status),
  ],
);

/** Replace these with your own code. `findLinks` must leave out links that you do not crawl. */
export const services = {
  findLinks: async (_url: string, _signal: AbortSignal): Promise<string[]> => [],
  announce: async (idempotencyKey: string): Promise<void> => console.log(idempotencyKey),
};

const page = z.object({ crawl: z.string(), url: z.string() });
type Page = z.output<typeof page>;
type Tx = TxOf<typeof db>;

export const queue = createQueue({
  jobs: {
    visit: defineJob({ payload: page, whenFailed: "visitFailed", whenCancelled: "visitCancelled" }),
    visitFailed: defineJob({ payload: failedJob(page) }),
    visitCancelled: defineJob({ payload: cancelledJob(page) }),
    finishCrawl: defineJob({ payload: z.string(), idempotencyKey: (crawl) => crawl }),
  },
});

export const startCrawl = (crawl: string, url: string) =>
  db.transaction(async (tx) => {
    const created = await tx.insert(crawls).values({ id: crawl }).onConflictDoNothing().returning();
    if (created.length > 0) await addPages(tx, crawl, [url]);
  });

async function addPages(tx: Tx, crawl: string, urls: string[]) {
  if (urls.length === 0) return;
  const rows = urls.map((url) => ({ crawl, url }));
  const added = await tx.insert(pages).values(rows).onConflictDoNothing().returning();
  await queue.enqueueMany(
    tx,
    added.map(({ url }) => ({ name: "visit", payload: { crawl, url } })),
  );
}

async function closePage(tx: Tx, { crawl, url }: Page, status: string, links: string[] = []) {
  await tx.select().from(crawls).where(eq(crawls.id, crawl)).for("update");
  const isThisPage = and(eq(pages.crawl, crawl), eq(pages.url, url));
  const [page] = await tx.select().from(pages).where(isThisPage);
  if (page?.status === "done") return; // a late follow-up must not overwrite a success
  await tx.update(pages).set({ status }).where(isThisPage);
  if (page?.status !== "open") return; // a requeued page has been counted already
  await addPages(tx, crawl, links);
  const isOpen = and(eq(pages.crawl, crawl), eq(pages.status, "open"));
  const [open] = await tx.select().from(pages).where(isOpen).limit(1);
  if (!open) await queue.enqueue(tx, "finishCrawl", crawl);
}

export const handlers = defineHandlers(queue, db, {
  visit: async ({ payload, signal, commit }) => {
    const links = await services.findLinks(payload.url, signal);
    await commit((tx) => closePage(tx, payload, "done", links));
  },
  visitFailed: async ({ payload: { payload }, commit }) => {
    if (payload) await commit((tx) => closePage(tx, payload, "failed"));
  },
  visitCancelled: async ({ payload: { payload }, commit }) => {
    if (payload) await commit((tx) => closePage(tx, payload, "cancelled"));
  },
  finishCrawl: ({ payload: crawl }) => services.announce(`crawl:${crawl}`),
});
