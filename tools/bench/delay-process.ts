/**
 * A loopback proxy that delays server responses to simulate network latency. It runs in its own
 * process, so that a busy library cannot delay its timers.
 */
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import process from "node:process";

const [port = 0, delayMs = 0] = process.argv.slice(2).map(Number);

/** A delayed response chunk. Undefined `bytes` means that the server closed the connection. */
interface DelayedChunk {
  readonly dueAt: number;
  readonly client: Socket;
  readonly bytes: Buffer | undefined;
}

/** Shared by all connections. The delay is constant, so the list is sorted by `dueAt`. */
const delayedChunks: DelayedChunk[] = [];
let timer: NodeJS.Timeout | undefined;
let poolRoundTrips = 0;
/** Clients that have received a response since they last wrote. */
const servedClients = new WeakSet<Socket>();

/**
 * Forwards the chunks that are due. It checks the clock because Node's timers have millisecond
 * resolution and may fire early. It also runs on all traffic, which keeps the delay accurate under
 * load.
 */
function forwardDueChunks(): void {
  const now = performance.now();
  for (
    let next = delayedChunks[0];
    next !== undefined && next.dueAt <= now;
    next = delayedChunks[0]
  ) {
    delayedChunks.shift();
    servedClients.add(next.client);
    if (next.bytes === undefined) next.client.end();
    else next.client.write(next.bytes);
  }
  if (delayedChunks[0] === undefined || timer !== undefined) return;
  timer = setTimeout(onTimer, Math.ceil(delayedChunks[0].dueAt - now));
}

function onTimer(): void {
  timer = undefined;
  forwardDueChunks();
}

const BACKEND_KEY_DATA = "K".charCodeAt(0);

/** Overwrites the process id in a chunk of the login's messages. Returns whether it had one. */
function hidePid(bytes: Buffer): boolean {
  for (let at = 0; at + 9 <= bytes.length; at += 1 + bytes.readUInt32BE(at + 1))
    if (bytes[at] === BACKEND_KEY_DATA) {
      bytes.writeInt32BE(1, at + 5);
      return true;
    }
  return false;
}

function forward(client: Socket, hidesPid: boolean): void {
  const server = connect({ host: "127.0.0.1", port, noDelay: true });
  let awaitsPid = hidesPid;
  let isDedicated: boolean | undefined;
  const delayChunk = (bytes?: Buffer): void => {
    delayedChunks.push({ dueAt: performance.now() + delayMs, client, bytes });
    forwardDueChunks();
  };
  client.on("data", (bytes) => {
    // The startup message contains `application_name`, which identifies a worker's own connections.
    isDedicated ??= bytes.includes("drizzle-queue ");
    if (servedClients.delete(client) && !isDedicated) poolRoundTrips += 1;
    server.write(bytes);
    forwardDueChunks();
  });
  server.on("data", (bytes) => {
    awaitsPid &&= !hidePid(bytes);
    delayChunk(bytes);
  });
  client.on("close", () => server.end());
  server.on("close", () => delayChunk());
  // Socket errors are expected when clients are killed. The following `close` ends the other side.
  for (const socket of [client, server]) socket.on("error", () => undefined);
}

async function listen(hidesPid: boolean): Promise<number> {
  const proxy = createServer({ noDelay: true }, (client) => forward(client, hidesPid));
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  return (proxy.address() as AddressInfo).port;
}

process.send?.([await listen(false), await listen(true)]);
process.on("message", () => process.send?.(poolRoundTrips));
process.once("disconnect", () => process.exit());
