/** The releases that kept the table format of an earlier one. */
import { describeDumps, getReleases } from "./stored-data/describe-dumps.js";
import { FORMAT_VERSIONS, VERSIONS } from "./versions.js";

const firsts = new Set<string>(FORMAT_VERSIONS);
describeDumps(getReleases(VERSIONS.filter((version) => !firsts.has(version))));
