/**
 * A loopback proxy that delays server responses to simulate network latency. It runs in its own
 * process, so that a busy library cannot delay its timers.
 */
import process from "node:process";
import { DelayQueue } from "../proxy/delay-queue.js";
import { type SocketPair, startProxyServer } from "../proxy/server.js";
import { clockMs } from "./clock.js";

const [port = 0, delayMs = 0] = process.argv.slice(2).map(Number);

/** Shared by all connections and checked on all traffic, which keeps the delay accurate under load. */
const responses = new DelayQueue();
let poolRoundTrips = 0;
/** When each round trip began. Only kept on request, because a long run makes millions. */
let recording: number[] | undefined;

const BACKEND_KEY_DATA = "K".charCodeAt(0);
const PASSWORD_MESSAGE = "p".charCodeAt(0);

/** Overwrites the process id in a chunk of the login's messages. Returns whether it had one. */
function hidePid(bytes: Buffer): boolean {
  for (let at = 0; at + 9 <= bytes.length; at += 1 + bytes.readUInt32BE(at + 1))
    if (bytes[at] === BACKEND_KEY_DATA) {
      bytes.writeInt32BE(1, at + 5);
      return true;
    }
  return false;
}

function forward({ client, server }: SocketPair, hidesPid: boolean): void {
  let awaitsPid = hidesPid;
  let isDedicated: boolean | undefined;
  let isAnswered = false;
  client.on("data", (bytes) => {
    // A login counts as one round trip, whichever authentication the server asks for.
    const beginsTrip = isAnswered && bytes[0] !== PASSWORD_MESSAGE;
    if (beginsTrip || isDedicated === undefined) recording?.push(clockMs());
    // The startup message contains `application_name`, which identifies a worker's own connections.
    isDedicated ??= bytes.includes("drizzle-queue ");
    if (isAnswered && !isDedicated) poolRoundTrips += 1;
    isAnswered = false;
    server.write(bytes);
    responses.deliverDue();
  });
  server.on("data", (bytes) => {
    awaitsPid &&= !hidePid(bytes);
    responses.add(delayMs, () => {
      isAnswered = true;
      client.write(bytes);
    });
  });
  client.on("close", () => server.end());
  server.on("close", () => responses.add(delayMs, () => client.end()));
}

async function listen(hidesPid: boolean): Promise<number> {
  const target = `tcp://127.0.0.1:${port}`;
  return (await startProxyServer(target, (pair) => forward(pair, hidesPid))).port;
}

process.send?.([await listen(false), await listen(true)]);
process.on("message", (request: "count" | "record" | "stop") => {
  process.send?.(request === "count" ? poolRoundTrips : (recording ?? []));
  if (request !== "count") recording = request === "record" ? [] : undefined;
});
process.once("disconnect", () => process.exit());
