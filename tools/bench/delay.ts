import { fork } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import { summarize } from "./benchmark.js";
import { connectTo } from "./server.js";
import type { DelayProxy, Store } from "./store.js";

/** Starts a proxy that delays the responses of a benchmark server by `delayMs`. */
export async function startDelayProxy(
  store: Pick<Store, "urlOf">,
  delayMs: number,
): Promise<DelayProxy> {
  const program = fileURLToPath(new URL("delay-process.ts", import.meta.url));
  const proxy = fork(program, [new URL(store.urlOf("postgres")).port, String(delayMs)]);
  const exited = once(proxy, "exit");
  const nextMessage = async <T>(): Promise<T> => (await once(proxy, "message"))[0];
  const urlsAt = (port: number) => (database: string) =>
    Object.assign(new URL(store.urlOf(database)), { port: String(port) }).href;
  const [port, hiddenPidPort] = await nextMessage<[number, number]>();
  return {
    urlOf: urlsAt(port),
    hiddenPidUrlOf: urlsAt(hiddenPidPort),
    poolRoundTrips() {
      proxy.send("count");
      return nextMessage<number>();
    },
    async recordRoundTrips() {
      proxy.send("record");
      await nextMessage();
      return () => {
        proxy.send("stop");
        return nextMessage<readonly number[]>();
      };
    },
    async dispose() {
      proxy.disconnect();
      await exited;
    },
  };
}

/** Returns the round trips on pool connections so far, or NaN without a proxy. */
export const countPoolRoundTrips = async (delay: DelayProxy | undefined): Promise<number> =>
  (await delay?.poolRoundTrips()) ?? Number.NaN;

/** Measures the latency that the proxy actually adds to a round trip, in milliseconds. */
export async function measureAddedMs(server: Store, delay: DelayProxy): Promise<number> {
  const directMs = await roundTripMs(server.urlOf("postgres"));
  return (await roundTripMs(delay.urlOf("postgres"))) - directMs;
}

async function roundTripMs(url: string): Promise<number> {
  const client = await connectTo(url);
  const durationsMs: number[] = [];
  for (let count = 0; count < 100; count += 1) {
    const startedAtMs = performance.now();
    await client.query("select");
    durationsMs.push(performance.now() - startedAtMs);
  }
  await client.end();
  return summarize(durationsMs).median;
}
