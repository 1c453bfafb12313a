// This file imports nothing, so that tools can use it without loading the library.

/** The releases whose packages are frozen in `fixtures/`, the oldest first. */
export const VERSIONS = [
  "0.1.0",
  "0.2.0",
  "0.3.0",
  "0.4.0",
  "0.5.0",
  "0.6.0",
  "0.7.0",
  "0.8.0",
] as const;
export type Version = (typeof VERSIONS)[number];
/** The only release whose processes may run beside those of the source. */
export const PREVIOUS_VERSION = VERSIONS.at(-1) as Version;
