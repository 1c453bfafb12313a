import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { isAtLeast, PREVIOUS_VERSION } from "../versions.js";

/** A database as a release left it, with what the app knew at that time. */
export interface Dump {
  /** The statements that insert the rows and set the sequences. */
  readonly sql: string;
  readonly writtenAt: string;
  /** The ids and step keys that the release gave out, by the title of their topic. */
  readonly notes: Readonly<Record<string, unknown>>;
  /** What the release's own admin API said about the rows. */
  readonly readings: Readonly<Record<string, unknown>>;
}

const getFolder = (version: string): string =>
  fileURLToPath(new URL(`../fixtures/${version}`, import.meta.url));

/** The next release, if its tables are new, so that the source has written a dump in its name. */
export const findUnreleasedVersion = (): string | undefined =>
  readdirSync(getFolder("")).find(
    (name) => /^[\d.]+$/.test(name) && !isAtLeast(PREVIOUS_VERSION, name),
  );

export function readDump(version: string): Dump {
  const read = (name: string): string => readFileSync(join(getFolder(version), name), "utf8");
  const lines = read("readings.jsonl").trimEnd().split("\n");
  return {
    sql: read("dump.sql"),
    ...JSON.parse(read("notes.json")),
    readings: Object.fromEntries(lines.map((line) => JSON.parse(line))),
  };
}

export function saveDump(version: string, { sql, writtenAt, notes, readings }: Dump): void {
  const folder = getFolder(version);
  const lines = Object.entries(readings).map((entry) => `${JSON.stringify(entry)}\n`);
  mkdirSync(folder, { recursive: true });
  writeFileSync(join(folder, "dump.sql"), sql);
  writeFileSync(join(folder, "notes.json"), `${JSON.stringify({ writtenAt, notes }, null, 2)}\n`);
  writeFileSync(join(folder, "readings.jsonl"), lines.join(""));
}
