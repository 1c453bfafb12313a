import { drizzle } from "drizzle-orm/node-postgres";
import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { enqueueFunctionSql } from "../../../src/enqueue/sql-function.js";
import { copyDatabase, createDatabase, type TestDatabase } from "../../support/database.js";
import { createReleasedTables, readTables } from "../released-tables.js";
import { currentRelease } from "../releases.js";
import { createShop } from "../shop.js";
import { isAtLeast, type Version } from "../versions.js";
import { createUpgrader } from "./drizzle-kit.js";
import { type Dump, findUnreleasedVersion, readDump } from "./dump.js";
import { loadDump, moveToPresent } from "./load-dump.js";
import { takeReadings } from "./readings.js";
import type { Upgraded } from "./topic.js";
import { TOPICS } from "./topics.js";
import { writeDump } from "./write-dump.js";

const ENQUEUE_SQL = enqueueFunctionSql(createShop(currentRelease).tables, 65_536);

interface Origin {
  readonly writer: string;
  readonly isWrittenSince: (version: string) => boolean;
  /** Set if the dump may predate a topic of its own release. */
  readonly hasTopic?: (title: string) => boolean;
  readonly getDump: () => Dump | Promise<Dump>;
  readonly createTables: () => Promise<TestDatabase>;
  readonly upgrade: (url: string) => Promise<void>;
}

export function getReleases(versions: readonly Version[]): readonly Origin[] {
  const upgrader = createUpgrader();
  afterAll(() => upgrader.remove());
  return versions.map((version) => ({
    writer: version,
    isWrittenSince: (oldest) => isAtLeast(version, oldest),
    getDump: () => readDump(version),
    createTables: () => createReleasedTables(version),
    upgrade: (url) => upgrader.upgrade(version, url),
  }));
}

/** A dump of tables that no release has yet. `release:freeze` replaces it with the release's own. */
export const drafts: readonly Origin[] = [findUnreleasedVersion() ?? []].flat().map((version) => ({
  writer: `the unreleased ${version}`,
  isWrittenSince: () => true,
  hasTopic: (title) => title in readDump(version).notes,
  getDump: () => readDump(version),
  createTables: createDatabase,
  upgrade: async () => undefined,
}));

/** Tests the code that will write the next release's dump, and the topics that no dump has yet. */
export const source: Origin = {
  writer: "the source",
  isWrittenSince: () => true,
  async getDump() {
    const database = await createDatabase();
    const { pool } = database;
    const writer = { release: currentRelease, db: drizzle(pool), pool };
    try {
      return await writeDump(writer, ENQUEUE_SQL);
    } finally {
      await database.drop();
    }
  },
  createTables: createDatabase,
  upgrade: async () => undefined,
};

export function describeDumps(origins: readonly Origin[]): void {
  vi.setConfig({ testTimeout: 120_000, hookTimeout: 240_000 });
  describe.each(origins.map((origin) => [origin.writer, origin] as const))(
    "the dump of %s",
    (_, { isWrittenSince, hasTopic = () => true, getDump, createTables, upgrade }) => {
      let dump: Dump;
      let stored: Awaited<ReturnType<typeof readTables>>;
      let migrated: TestDatabase;
      beforeAll(async () => {
        dump = await getDump();
        migrated = await createTables();
        await loadDump(migrated.pool, dump);
        stored = await readTables(migrated.pool);
        await upgrade(migrated.url);
        // The last step of an upgrade.
        await migrated.pool.query(ENQUEUE_SQL);
        // A database cannot be copied while it has sessions.
        await migrated.pool.end();
      });
      afterAll(() => migrated.drop());

      /** Gives the enclosing tests a copy of the migrated database. */
      function useCopy(): () => Upgraded {
        let copy: TestDatabase;
        beforeAll(async () => {
          copy = await copyDatabase(migrated);
        });
        afterAll(() => copy.drop());
        return () => {
          const { pool } = copy;
          return { release: currentRelease, db: drizzle(pool), pool, isWrittenSince };
        };
      }

      describe("after the migration", () => {
        const getCopy = useCopy();

        test("every table has its rows, with every value", async () => {
          expect(Object.keys(stored).filter((table) => stored[table]?.length === 0)).toEqual([]);
          expect(await readTables(getCopy().pool)).toMatchObject(stored);
        });

        test("the admin API says what that release's did", async () => {
          const nowMs = await moveToPresent(getCopy().pool, dump);
          expect(Object.keys(dump.readings).length).toBeGreaterThan(
            stored["queue_jobs"]?.length ?? 0,
          );
          expect(await takeReadings(getCopy(), nowMs)).toMatchObject(dump.readings);
        });
      });

      const topics = TOPICS.filter(({ since, title }) => isWrittenSince(since) && hasTopic(title));
      describe.each(topics.map((topic) => [topic.title, topic] as const))(
        "%s",
        (title, { tests }) => {
          const getCopy = useCopy();
          beforeAll(async () => void (await moveToPresent(getCopy().pool, dump)));
          test.for(Object.entries(tests))("%s", async ([, run]) => {
            expect(dump.notes).toHaveProperty([title]);
            await run(getCopy(), dump.notes[title]);
          });
        },
      );
    },
  );
}
