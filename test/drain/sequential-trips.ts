import type { Socket } from "node:net";
import { setImmediate } from "node:timers/promises";
import { startProxyServer } from "../../tools/proxy/server.js";

const endsWith = (chunk: Buffer, type: string, bytes: number): boolean =>
  chunk.at(-bytes) === type.charCodeAt(0) &&
  chunk.readUInt32BE(chunk.length - bytes + 1) === bytes - 1;

/**
 * Starts a proxy that counts sequential round trips, and a login as one. It holds the responses
 * until every request in flight has one, so requests on several connections share a trip.
 */
export async function countSequentialTrips(url: string) {
  /** The clients that await a response, and whether that will end with ReadyForQuery. */
  const waiting = new Map<Socket, boolean>();
  let held: (readonly [Socket, Buffer])[] = [];
  let trips: string[][] = [];
  let labels: string[] = [];
  const endTripIfAnswered = async (): Promise<void> => {
    // The client is in this process, and postgres.js takes a few turns to write a request.
    for (let turns = 0; turns < 5; turns += 1) await setImmediate();
    if (waiting.size > 0) return;
    // The rest of a response that has no ReadyForQuery may arrive after its trip.
    if (labels.length > 0) trips.push(labels);
    labels = [];
    for (const [socket, response] of held) socket.write(response);
    held = [];
  };
  const proxy = await startProxyServer(url, ({ client, server }) => {
    let isLoggedIn = false;
    client.on("data", (chunk: Buffer) => {
      server.write(chunk);
      if (endsWith(chunk, "X", 5)) return;
      const names = chunk.toString("latin1").match(/(?<=drizzle-queue:)\w+/g) ?? ["unlabelled"];
      if (isLoggedIn || !waiting.has(client)) labels.push(isLoggedIn ? `${names.at(-1)}` : "login");
      waiting.set(client, !endsWith(chunk, "H", 5));
    });
    server.on("data", (chunk: Buffer) => {
      const isReady = endsWith(chunk, "Z", 6);
      if (!isLoggedIn && !isReady) return void client.write(chunk);
      isLoggedIn = true;
      held.push([client, chunk]);
      if (isReady || waiting.get(client) === false) waiting.delete(client);
      void endTripIfAnswered();
    });
    client.on("close", () => server.destroy());
    server.on("close", () => client.destroy());
    return {};
  });
  return {
    url: proxy.url,
    /** Runs `action`, and returns the requests of each of its trips. */
    async record(action: () => Promise<unknown>): Promise<string[]> {
      trips = [];
      await action();
      return trips.map((each) => each.toSorted().join(" + "));
    },
    connections: (): number => proxy.connections().length,
    close: proxy.close,
  };
}
