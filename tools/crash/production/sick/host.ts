import { withDeadline } from "../../../../src/base/time.js";
import { forkProgram } from "../apps.js";
import type { Command, Reply, Request, WorkerConfig, WorkerStatus } from "./protocol.js";

/** A process that runs the workers of one driver. */
export interface Host {
  /** @throws If the process has exited or does not reply. */
  send(config: WorkerConfig, command: Command): Promise<WorkerStatus>;
  signal(name: NodeJS.Signals): void;
}

const REPLY_TIMEOUT_MS = 120_000;

export function startHost(program: string, logFile: string): Host {
  const child = forkProgram(program, [], logFile);
  const resolvers: ((status: WorkerStatus) => void)[] = [];
  const exited = new Promise<never>((_, reject) => {
    child.on("error", reject);
    child.on("exit", (code, signal) =>
      reject(new Error(`The process exited with ${signal ?? code}.`)),
    );
  });
  exited.catch(() => undefined);
  child.on("message", ({ id, status }: Reply) => resolvers[id]?.(status));
  return {
    send(config, command) {
      const reply = new Promise<WorkerStatus>((resolve) => {
        child.send({ id: resolvers.push(resolve) - 1, config, command } satisfies Request);
      });
      return withDeadline(REPLY_TIMEOUT_MS, command.kind, Promise.race([reply, exited]));
    },
    signal: (name) => void child.kill(name),
  };
}
