/** Real libraries that call a function in the async context of another caller. */
import { EventEmitter } from "node:events";
import { PassThrough } from "node:stream";
import { consumeCallback } from "@langchain/core/callbacks/promises";
import { AsyncCaller } from "@langchain/core/utils/async_caller";
import Bottleneck from "bottleneck";
import DataLoader from "dataloader";
import fastq from "fastq";
import pLimit3 from "p-limit-3";
import PQueue from "p-queue";
import type pg from "pg";
import { concatMap, Subject } from "rxjs";
import { createGate } from "../../support/fixture.js";

type Task = () => Promise<void>;
type Submit = (task: Task) => unknown;

/** Runs a task on behalf of a job, and resolves to its result. */
export type Limiter = <T>(task: () => T | Promise<T>) => Promise<T>;

export const TENANTS = ["acme", "bolt", "cove"];

const runInOrder = async (tasks: readonly Task[]) => {
  for (const task of tasks) await task();
  return tasks;
};

export const LIBRARIES = {
  "p-queue": () => {
    const queue = new PQueue({ concurrency: 1 });
    return (task) => queue.add(task);
  },
  Bottleneck: () => {
    const limiter = new Bottleneck({ maxConcurrent: 1 });
    return (task) => limiter.schedule(task);
  },
  "p-limit 3": () => pLimit3(1),
  fastq: () => {
    const queue = fastq.promise((task: Task) => task(), 1);
    return (task) => queue.push(task);
  },
  "LangChain's callbacks": () => (task) => consumeCallback(task, false),
  "LangChain's maxConcurrency": () => {
    const caller = new AsyncCaller({ maxConcurrency: 1 });
    return (task) => caller.call(task);
  },
  DataLoader: () => {
    const scheduled: (() => void)[] = [];
    const loader = new DataLoader(runInOrder, { batchScheduleFn: (run) => scheduled.push(run) });
    let count = 0;
    return (task) => {
      void loader.load(task);
      if (++count === TENANTS.length) scheduled[0]?.();
    };
  },
  "a shared client's listeners": () => {
    const client = new EventEmitter();
    return (task) => {
      client.once("ready", () => void task());
      if (client.listenerCount("ready") === TENANTS.length) client.emit("ready");
    };
  },
  "a shared stream": () => {
    const stream = new PassThrough({ objectMode: true });
    void stream.forEach((task: Task) => task());
    return (task) => stream.write(task);
  },
  RxJS: () => {
    const tasks = new Subject<Task>();
    tasks.pipe(concatMap((task) => task())).subscribe();
    return (task) => tasks.next(task);
  },
  "node-postgres's callbacks": (pool) => (task) => pool.query("select", () => void task()),
} satisfies Record<string, (pool: pg.Pool) => Submit>;

/** No task starts until each tenant has submitted one, so they always meet in the limiter. */
export function createLimiter(submit: Submit): Limiter {
  const allSubmitted = createGate();
  let count = 0;
  return (task) =>
    new Promise((resolve, reject) => {
      submit(() => allSubmitted.opened.then(task).then(resolve, reject));
      if (++count === TENANTS.length) allSubmitted.open();
    });
}

export const createPQueue = (): Limiter => createLimiter(LIBRARIES["p-queue"]());
