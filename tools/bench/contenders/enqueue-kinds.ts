import { createQueue, defineJob } from "drizzle-queue";
import type { Contender, ContenderOptions } from "../contender.js";
import { ENQUEUE_KINDS, type EnqueueKind } from "../enqueue-kinds.js";
import { type Database, openDatabase } from "./database.js";
import { open as openPlain, payload } from "./drizzle-queue.js";

/** Opens drizzle-queue with a queue, a job name and a connection for each kind of enqueue. */
export function open(options: ContenderOptions): Contender {
  const calls = new Map(
    Object.entries(ENQUEUE_KINDS).map(([label, kind], index) => {
      const { db } = openDatabase(options.url, 1, options.settings);
      return [label, createCall(db, `kind${index}`, kind)];
    }),
  );
  return {
    ...openPlain(options),
    async enqueueKind(kind, count) {
      for (let made = 0; made < count; made += 1) await calls.get(kind)?.();
    },
  };
}

function createCall(db: Database, name: string, kind: EnqueueKind): () => Promise<unknown> {
  const { method = "enqueue", options = {}, limit, batchSize = 1 } = kind;
  const queue = createQueue({
    jobs: { [name]: defineJob({ payload, queue: name, ...kind.job }) },
    messages: { changed: payload },
    ...(limit !== undefined && { limits: { [name]: limit } }),
  });
  let n = 0;
  const next = (): { n: number; note: string } => ({ n: ++n, note: "a small payload" });
  const batch = (): { name: string; payload: ReturnType<typeof next> }[] =>
    Array.from({ length: batchSize }, () => ({ name, payload: next() }));
  return {
    enqueue: () => db.transaction((tx) => queue.enqueue(tx, name, next(), options)),
    enqueueNow: () => queue.enqueueNow(db, name, next(), options),
    enqueueMany: () => db.transaction((tx) => queue.enqueueMany(tx, batch())),
    send: () => db.transaction((tx) => queue.send(tx, "changed", name, next())),
    sendNow: () => queue.sendNow(db, "changed", name, next()),
  }[method];
}
