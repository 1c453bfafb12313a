/** Fits a generated migration into the app's journal and snapshots. */
import { existsSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { type FileChange, lineEndingOf, readJson, readText } from "./app-files.js";

export const SNAPSHOT: RegExp = /snapshot\.json$/;

export const listFiles = (folder: string, pattern: RegExp): string[] =>
  (existsSync(folder) ? readdirSync(folder, { recursive: true, encoding: "utf8" }) : [])
    .filter((name) => pattern.test(name))
    .map((name) => join(folder, name))
    .sort();

interface Journal {
  readonly entries: { when: number }[];
}

/** `foreign` is SQL that Drizzle's migrator would not run, so another tool applies it. */
export type History = "none" | "snapshots" | "no snapshots" | "foreign";

export function readHistory(out: string): History {
  if (listFiles(out, SNAPSHOT).length > 0) return "snapshots";
  const journal = join(out, "meta/_journal.json");
  const hasEntries = existsSync(journal) && readJson<Journal>(journal).entries?.length > 0;
  if (hasEntries || listFiles(out, /migration\.sql$/).length > 0) return "no snapshots";
  return listFiles(out, /^[Vv]?\d[^\\/]*\.sql$/).length > 0 ? "foreign" : "none";
}

/**
 * Dates the new migration after all others, which may be dated in the future. Drizzle 0.x would
 * skip it silently, and 1.0 orders migrations by the names of their folders.
 */
export function placeLast(change: FileChange, out: string): FileChange {
  if (change.action === "update" && change.path.endsWith("_journal.json"))
    return updateJournal(change);
  const stamps = listFiles(out, /^\d{14}_[^\\/]*$/).map((path) =>
    Number(/(\d{14})_[^\\/]*$/.exec(path)?.[1]),
  );
  const path = change.path.replace(/\d{14}(?=_queue\/)/, (stamp) =>
    String(Math.max(Number(stamp), ...stamps.map((other) => other + 1))),
  );
  return { ...change, path };
}

function updateJournal(change: FileChange): FileChange {
  const journal = JSON.parse(change.text) as Journal;
  const [added, ...others] = journal.entries.toReversed();
  if (added) added.when = Math.max(added.when, ...others.map(({ when }) => Number(when) + 1));
  const before = readText(change.path);
  const json = JSON.stringify(journal, null, /^[ \t]+/m.exec(before)?.[0] ?? "");
  return {
    ...change,
    text: before.replace(/\{[^]*\}/, () => json.replaceAll("\n", lineEndingOf(before))),
  };
}

/** The parts of a snapshot of drizzle-kit 0.x that the queue adds to. */
interface Snapshot {
  readonly id: string;
  /** Older formats, which need `drizzle-kit up`, lack this. */
  readonly sequences?: object;
  readonly tables?: Readonly<Record<string, { readonly schema: string }>>;
  readonly schemas?: object;
}

/**
 * Adds the app's last snapshot to one that has only the queue's tables, so that the app's next
 * `generate` finds the same changes as before. Returns undefined if the two do not fit together.
 */
export function extendSnapshot(text: string, out: string): string | undefined {
  const ours = JSON.parse(text) as Snapshot;
  const last = readJson<Snapshot>(listFiles(out, SNAPSHOT).at(-1) ?? "");
  if (ours.tables === undefined || last.sequences === undefined) return undefined;
  const schemas = { ...last.schemas, ...ours.schemas };
  const taken = { ...last.tables, ...last.schemas };
  const fits =
    Object.keys({ ...ours.tables, ...ours.schemas }).every((name) => !(name in taken)) &&
    Object.values(ours.tables).every(({ schema }) => schema === "" || schema in schemas);
  const tables = { ...last.tables, ...ours.tables };
  return fits
    ? JSON.stringify({ ...last, id: ours.id, prevId: last.id, tables, schemas }, null, 2)
    : undefined;
}
