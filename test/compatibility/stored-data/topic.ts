import type { NodePgDatabase } from "drizzle-orm/node-postgres";
import type pg from "pg";
import type { Release } from "../releases.js";

/** A database, and the release that works on it. */
export interface Deployment {
  readonly release: Release;
  readonly db: NodePgDatabase;
  readonly pool: pg.Pool;
}

/** The source, on a dump that has been migrated. */
export interface Upgraded extends Deployment {
  /** Whether the dump was written by this release or a later one. */
  readonly isWrittenSince: (version: string) => boolean;
}

/**
 * Rows that belong together: how a release stores them, and what the source must do with them.
 *
 * All topics write to one database, so each needs queues, job names and schedule names of its own.
 * A dump cannot be written again, so keep these names, and the names of steps.
 */
export interface Topic<Notes = unknown> {
  readonly title: string;
  /** The first release whose dump has these rows. */
  readonly since: string;
  /** Returns, as JSON, what the app remembers outside the database, such as ids and step keys. */
  write(writer: Deployment): Promise<Notes>;
  /** Tests by title. They run in this order, on a copy of the database that only they use. */
  readonly tests: Readonly<Record<string, TopicTest<Notes>>>;
}

/** Declared as a method, so that topics with different notes fit into one list. */
type TopicTest<Notes> = { run(upgraded: Upgraded, notes: Notes): Promise<void> }["run"];

/** Infers the notes that the tests get from those that `write` returns. */
export const defineTopic = <Notes>(topic: Topic<Notes>): Topic<Notes> => topic;
