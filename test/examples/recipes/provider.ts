/** A fake provider that limits requests and loses responses, on the clock of `drainJobs`. */
import { SnoozeJob } from "drizzle-queue";
import { evaluateDocsBlock } from "../../docs/evaluate-block.js";

export const snoozeIfLimited = evaluateDocsBlock(
  "docs/guide/provider-limits.md",
  "function snoozeIfLimited",
  "snoozeIfLimited",
  { SnoozeJob },
) as (response: Response) => void;

export const retryAfterSeconds = evaluateDocsBlock(
  "docs/guide/provider-limits.md",
  "function retryAfterSeconds",
  "retryAfterSeconds",
  {},
) as (response: Response) => number;

export interface Fault {
  readonly kind: "quota" | "429" | "lost response";
  /** The period of the quota, or how long the 429 lasts. */
  readonly seconds: number;
  readonly sendsRetryAfter?: boolean;
}

/** A saved `Date.now` does not follow the simulated clock. */
const realNow = Date.now;
/** How many different requests lose their first response. */
const MAX_LOST = 6;

export class Provider {
  /** Each write that took effect, and each read whose response arrived, as its path and body. */
  readonly work: string[] = [];
  requests = 0;
  refusals = 0;
  readonly lost = new Set<string>();

  readonly #fault: Fault;
  readonly #quota: number;
  readonly #keys = new Set<string>();
  readonly #usedByPeriod = new Map<number, number>();
  #originMs = realNow();
  #aheadMs = 0;
  #blockedUntil: number | undefined;

  constructor(fault: Fault, quota: number) {
    this.#fault = fault;
    this.#quota = quota;
  }

  /** Call this between two calls of `drainJobs`, since each starts from the real time. */
  keepTime(furtherMs = 0): void {
    this.#originMs -= this.#aheadMs + furtherMs;
    this.#aheadMs = 0;
  }

  /** A POST is a write, which takes effect once for each idempotency key. A HEAD is a lookup. */
  readonly fetch = async (url: string, init: RequestInit = {}): Promise<Response> => {
    const request = new Request(url, init);
    const item = `${new URL(url).pathname} ${await request.text()}`.trim();
    this.requests += 1;
    const seconds = Math.ceil(this.#secondsToWait());
    if (seconds > 0) {
      this.refusals += 1;
      const headers = this.#fault.sendsRetryAfter ? { "retry-after": `${seconds}` } : {};
      return new Response("Too many requests", { status: 429, headers });
    }
    if (request.method === "POST") this.#write(item, request.headers.get("idempotency-key"));
    const mayLose = this.#fault.kind === "lost response" && this.lost.size < MAX_LOST;
    if (mayLose && !this.lost.has(item)) {
      this.lost.add(item);
      throw new TypeError("fetch failed");
    }
    if (request.method === "GET") this.work.push(item);
    return new Response(null, { status: 204 });
  };

  #write(item: string, key: string | null): void {
    if (key === null || !this.#keys.has(key)) this.work.push(item);
    if (key !== null) this.#keys.add(key);
  }

  #secondsToWait(): number {
    const { kind, seconds } = this.#fault;
    this.#aheadMs = Date.now() - realNow();
    const now = (Date.now() - this.#originMs) / 1_000;
    if (kind === "lost response") return 0;
    if (kind === "429") {
      // The first request succeeds, so that there is progress to lose.
      if (this.requests === 2) this.#blockedUntil = now + seconds;
      return (this.#blockedUntil ?? now) - now;
    }
    const period = Math.floor(now / seconds);
    const used = (this.#usedByPeriod.get(period) ?? 0) + 1;
    this.#usedByPeriod.set(period, used);
    return used > this.#quota ? (period + 1) * seconds - now : 0;
  }
}
