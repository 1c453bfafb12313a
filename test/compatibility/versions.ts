// This file imports nothing, so that tools can use it without loading the library.

/** Every release, the oldest first. Each has a dump in `fixtures/`. */
export const VERSIONS = [
  "0.1.0",
  "0.2.0",
  "0.3.0",
  "0.4.0",
  "0.5.0",
  "0.6.0",
  "0.7.0",
  "0.8.0",
  "0.9.0",
  "0.10.0",
  "0.11.0",
  "0.12.0",
  "0.13.0",
  "0.14.0",
] as const;
export type Version = (typeof VERSIONS)[number];
/** The only release that is packed, and whose processes may run beside those of the source. */
export const PREVIOUS_VERSION = VERSIONS.at(-1) as Version;

/** The first release of each table format. Only their fixtures have a migration. */
export const FORMAT_VERSIONS = ["0.1.0", "0.2.0", "0.3.0", "0.5.0", "0.6.0", "0.14.0"] as const;

/** Compares versions by their numbers. As text, 0.10.0 would come before 0.9.0. */
export const isAtLeast = (version: string, oldest: string): boolean =>
  version.localeCompare(oldest, "en", { numeric: true }) >= 0;

/** Returns the folder of the migration that creates a release's tables, from the project's root. */
export function getMigrationsPath(version: Version): string {
  const first = FORMAT_VERSIONS.findLast((each) => isAtLeast(version, each));
  return `test/compatibility/fixtures/${first}/drizzle`;
}
