import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import { setTimeout as pauseFor } from "node:timers/promises";
import { type Journal, openJournal, readJournal } from "../ledger/journal.js";
import type { CrashQueue } from "./jobs.js";
import type { openPool } from "./surroundings.js";

const ISOLATION = ["read committed", "repeatable read", "serializable"] as const;

/** Up to so long after its enqueue a job is sent the message that it waits for, in milliseconds: before it waits, or after. */
const LATEST_MS = 1_500;

/** Sends the messages that jobs wait for. */
export interface Messages {
  /** Begins to send the messages of a job whose enqueue is over. */
  send(no: number): void;
  /** Waits until the server has said of each that it is committed. */
  finish(): Promise<void>;
}

export interface MessagesOptions {
  readonly db: ReturnType<typeof openPool>["db"];
  readonly queue: CrashQueue;
  /** Where it is written which were sent: what a kill has kept it from is sent by the next process. */
  readonly path: string;
}

/** Sends each job two messages, one for each round, until they are known to be committed. So it may be sent more. */
export function createMessages({ db, queue, path }: MessagesOptions): Messages {
  const sent = new Set(
    existsSync(path) ? readJournal<{ no: number }>(path).map(({ no }) => no) : [],
  );
  const journal: Journal<{ no: number }> = openJournal(path);
  const sending: Promise<void>[] = [];

  const send = async (no: number): Promise<void> => {
    await pauseFor((no * 97) % LATEST_MS);
    const isolationLevel = ISOLATION[no % ISOLATION.length] ?? "read committed";
    while (!sent.has(no)) {
      try {
        await db.transaction(
          async (tx) => {
            await queue.send(tx, "answer", String(no), `first ${randomUUID()}`);
            await queue.send(tx, "answer", String(no), `second ${randomUUID()}`);
          },
          { isolationLevel },
        );
        sent.add(no);
        journal.write({ no });
      } catch {
        await pauseFor(100);
      }
    }
  };
  return {
    send: (no) => void sending.push(send(no)),
    async finish() {
      await Promise.all(sending);
    },
  };
}
