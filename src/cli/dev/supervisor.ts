/**
 * The parent process of `dev`. It never imports the app, so it survives any error there. It watches
 * the app's files, restarts the child that runs them, and forwards the studio's requests to it.
 *
 * Invariant: a child starts only after the previous one has exited, so old code never runs beside
 * new code.
 */
import { type ChildProcess, fork } from "node:child_process";
import { type IncomingMessage, request, type ServerResponse } from "node:http";
import process from "node:process";
import { finished } from "node:stream";
import { withResolvers } from "../../base/with-resolvers.js";
import { createToken, listenLocally } from "../commands/studio-server.js";
import { watchModule } from "../loader/watch.js";
import { holdSignals } from "../signals.js";
import { unblockPipes } from "../terminal/unblock-pipes.js";

/** Passes the studio's token to the child, which runs the same command line. */
export const TOKEN_VARIABLE = "DRIZZLE_QUEUE_STUDIO_TOKEN";

/** Releasing jobs takes a few seconds at most, unless a handler blocks the event loop. */
const KILL_AFTER_MS = 10_000;

interface Child {
  /** Resolves to the origin of the child's studio, or to undefined if it exits before that. */
  readonly origin: Promise<string | undefined>;
  stop(): Promise<void>;
}

interface SupervisorOptions {
  /** The env files to watch, which need not exist yet. */
  readonly envFiles: readonly string[];
  readonly port: number | undefined;
  /** The environment of each child, without the variables of the env files. */
  readonly shell: NodeJS.ProcessEnv;
}

/** Runs the app until this process is interrupted. Returns the studio's URL. */
export async function superviseApp(
  file: string,
  { envFiles, port, shell }: SupervisorOptions,
): Promise<string> {
  // Each child inherits --inspect, and needs its port.
  closeInspector();
  const token = createToken();
  const first = withResolvers<Child>();
  let current = first.promise;
  let isFirst = true;
  let isExiting = false;
  let isReloadPending = false;
  const origin = await listenLocally((incoming, outgoing) => {
    void current.then((child) => child.origin).then((to) => forward(to, incoming, outgoing));
  }, port);

  const restart = (): void => {
    // A child that has yet to start will read this change too.
    if (isExiting || isReloadPending) return;
    if (isFirst) first.resolve(startChild(token, shell));
    else {
      process.stderr.write("Reloading.\n");
      isReloadPending = true;
      current = current.then(async (child) => {
        await child.stop();
        isReloadPending = false;
        return isExiting ? child : startChild(token, shell);
      });
    }
    isFirst = false;
  };
  const exit = async (): Promise<never> => {
    isExiting = true;
    if (!isFirst) await (await current).stop();
    process.exit(0);
  };
  holdSignals(exit);
  await watchModule(file, envFiles, restart);
  return `${origin}/${token}/`;
}

export function closeInspector(): void {
  if (!process.features.inspector) return;
  const inspector = process.getBuiltinModule?.("node:inspector");
  if (inspector?.url() !== undefined) inspector.close();
}

function startChild(token: string, shell: NodeJS.ProcessEnv): Child {
  const [, program = "", ...args] = process.argv;
  const child: ChildProcess = fork(program, args, {
    env: { ...shell, [TOKEN_VARIABLE]: token, DRIZZLE_QUEUE_DEV: "1" },
  });
  unblockPipes();
  const origin = withResolvers<string | undefined>();
  const exited = withResolvers<void>();
  let isStopping = false;
  // The app may use the same channel, for example to tell a process manager that it is ready.
  child.on("message", (message: { studioOrigin?: string } | null) => {
    if (message?.studioOrigin !== undefined) origin.resolve(message.studioOrigin);
  });
  const onEnd = (code: unknown, signal?: unknown): void => {
    unblockPipes();
    origin.resolve(undefined);
    exited.resolve();
    // Ctrl-C reaches the child too.
    if (!isStopping && code !== 130 && signal !== "SIGINT")
      process.stderr.write("The worker is not running. Save a file to try again.\n");
  };
  child.on("exit", onEnd).on("error", onEnd);
  return {
    origin: origin.promise,
    async stop() {
      isStopping = true;
      // Windows has no signal that a process can handle. This also happens if we are killed.
      if (child.connected) child.disconnect();
      const timer = setTimeout(() => child.kill("SIGKILL"), KILL_AFTER_MS);
      await exited.promise;
      clearTimeout(timer);
    },
  };
}

function forward(
  origin: string | undefined,
  incoming: IncomingMessage,
  outgoing: ServerResponse,
): void {
  const fail = (): void => {
    if (outgoing.headersSent) return void outgoing.destroy();
    const headers = { "content-type": "text/plain; charset=utf-8", "cache-control": "no-store" };
    // A refresh would discard what was typed into a form.
    outgoing.writeHead(503, incoming.method === "GET" ? { ...headers, refresh: "1" } : headers);
    outgoing.end("The app is not running. See the terminal of drizzle-queue dev.");
  };
  if (origin === undefined) return fail();
  // The child checks the token, and the Host and Origin headers.
  const { method, url: path, headers } = incoming;
  const upstream = request(origin, { method, path, headers, agent: false }, (response) => {
    outgoing.writeHead(response.statusCode ?? 502, response.headers);
    // The child may refuse a form that is still arriving. Closing now would reset the connection.
    incoming.unpipe(upstream).resume();
    response.on("error", fail).pipe(outgoing, { end: false });
    response.once("end", () => finished(incoming, () => outgoing.end()));
    outgoing.once("close", () => upstream.destroy());
  });
  incoming.pipe(upstream.on("error", fail));
}
