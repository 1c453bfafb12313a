/** Drives the long run: steady traffic, rolling deploys and sampling. */
import process from "node:process";
import type pg from "pg";
import { percentile } from "../benchmark.js";
import { type Child, startProgram } from "../child.js";
import { sleep } from "../deployment.js";
import type { SoakRpc } from "./app.js";
import { type SoakSample, sampleServer } from "./sample.js";

export interface SoakOptions {
  /** The database, through the delay proxy. */
  readonly url: string;
  /** A direct connection to the same database. */
  readonly observer: pg.Client;
  readonly minutes: number;
  readonly jobsPerSecond: number;
  readonly retentionSeconds: number;
  readonly deploySeconds: number;
  onSample(sample: SoakSample): void;
  onDeploy(minute: number): void;
}

const WORKERS = 3;
const ENQUEUE_INTERVAL_MS = 200;
const MAX_JOBS_PER_ENQUEUE = 1_000;
const MAX_SAMPLES = 360;
const MIN_SAMPLE_INTERVAL_MS = 3_000;
const FINISH_TIMEOUT_MS = 120_000;

const startApp = (name: string, url: string): Promise<Child<SoakRpc>> =>
  startProgram<SoakRpc>(name, "soak/app.js", [url], {
    execPath: process.execPath,
    execArgv: ["--expose-gc"],
  });

export class SoakRun {
  /** Excludes child jobs and scheduled jobs. */
  enqueued = 0;
  expectedEffects = 0;
  readonly #options: SoakOptions;
  readonly #workers: Child<SoakRpc>[] = [];
  readonly #waitsMs: (readonly number[])[] = [];
  #startedAtMs = 0;

  constructor(options: SoakOptions) {
    this.#options = options;
  }

  /** Resolves when the time is up and every job has finished. The caller kills the processes. */
  async run(): Promise<void> {
    const { url, minutes, deploySeconds } = this.#options;
    const producer = await startApp("producer", url);
    await producer.call("install");
    for (let slot = 0; slot < WORKERS; slot += 1) this.#workers.push(await this.#startWorker(slot));
    this.#startedAtMs = performance.now();
    const sampleMs = Math.max(MIN_SAMPLE_INTERVAL_MS, (minutes * 60_000) / MAX_SAMPLES);
    await Promise.all([
      this.#every(ENQUEUE_INTERVAL_MS, () => this.#enqueue(producer)),
      this.#every(deploySeconds * 1_000, () => this.#deploy()),
      this.#every(sampleMs, () => this.#sample()),
    ]);
    await this.#untilFinished();
    await Promise.all([producer, ...this.#workers].map((child) => child.call("stop")));
  }

  get #elapsedMs(): number {
    return performance.now() - this.#startedAtMs;
  }

  /** Repeats `task` until the time is up. Calls do not overlap. */
  async #every(intervalMs: number, task: () => Promise<void>): Promise<void> {
    for (let dueMs = intervalMs; dueMs < this.#options.minutes * 60_000; ) {
      await sleep(Math.max(0, dueMs - this.#elapsedMs));
      await task();
      dueMs = Math.max(dueMs + intervalMs, this.#elapsedMs);
    }
  }

  /** Follows the clock, so that slow workers cause a backlog rather than less traffic. */
  async #enqueue(producer: Child<SoakRpc>): Promise<void> {
    const target = Math.floor((this.#elapsedMs * this.#options.jobsPerSecond) / 1_000);
    const count = Math.min(target - this.enqueued, MAX_JOBS_PER_ENQUEUE);
    this.expectedEffects += await producer.call("enqueue", { from: this.enqueued, count });
    this.enqueued += count;
  }

  async #startWorker(slot: number): Promise<Child<SoakRpc>> {
    const { url, retentionSeconds } = this.#options;
    const worker = await startApp(`worker ${slot}`, url);
    await worker.call("work", { retentionSeconds, hasJournal: slot === WORKERS - 1 });
    return worker;
  }

  /** Spares the first worker, because restarts would hide a leak. */
  async #deploy(): Promise<void> {
    this.#options.onDeploy(this.#elapsedMs / 60_000);
    for (const [slot, old] of [...this.#workers.entries()].slice(1)) {
      this.#workers[slot] = await this.#startWorker(slot);
      await old.call("stop");
      this.#waitsMs.push(await old.call("takeWaitsMs"));
      await old.kill();
    }
  }

  async #sample(): Promise<void> {
    const waits = await Promise.all(this.#workers.map((worker) => worker.call("takeWaitsMs")));
    const heaps = await Promise.all(this.#workers.map((worker) => worker.call("heapBytes")));
    const sorted = [...waits, ...this.#waitsMs.splice(0)].flat().toSorted((a, b) => a - b);
    this.#options.onSample({
      minute: this.#elapsedMs / 60_000,
      enqueued: this.enqueued,
      heapsMiB: heaps.map((bytes) => bytes / 2 ** 20),
      startP50Ms: percentile(sorted, 0.5),
      startP99Ms: percentile(sorted, 0.99),
      ...(await sampleServer(this.#options.observer)),
    });
  }

  async #untilFinished(): Promise<void> {
    const deadlineMs = this.#elapsedMs + FINISH_TIMEOUT_MS;
    for (;;) {
      const { rows } = await this.#options.observer.query(
        "select count(*)::int from queue_jobs where finished_at is null and name <> 'scheduled'",
      );
      if (rows[0].count === 0) return;
      if (this.#elapsedMs > deadlineMs)
        throw new Error(
          `${rows[0].count} jobs are unfinished ${FINISH_TIMEOUT_MS / 1_000} s after the last enqueue. If the cores were saturated, lower --rate.`,
        );
      await sleep(500);
    }
  }
}
