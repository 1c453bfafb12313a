import { createTcpProxy } from "./tcp-proxy.js";

/** Starts a proxy to `url` that counts round trips, and records the labels of our statements. */
export async function countRoundTrips(url: string) {
  const proxy = await createTcpProxy(url);
  const waiting = new Set<number>();
  let trips = 0;
  let sent = "";
  proxy.intercept((chunk, direction, { id }) => {
    if (direction === "toServer") {
      waiting.add(id);
      sent += chunk.toString("latin1");
    } else if (waiting.delete(id)) trips += 1;
    return "pass";
  });
  return {
    url: proxy.url,
    trips: (): number => trips,
    labels: (): string[] => sent.match(/(?<=drizzle-queue:)\w+/g) ?? [],
    /** A statement that is already prepared has no label, but its name is in here. */
    sent: (): string => sent,
    reset(): void {
      trips = 0;
      sent = "";
    },
    close: proxy.close,
  };
}
