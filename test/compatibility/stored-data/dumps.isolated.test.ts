/** The first release of each table format, and the source. `../later-dumps` has the other releases. */
import { FORMAT_VERSIONS } from "../versions.js";
import { describeDumps, drafts, getReleases, source } from "./describe-dumps.js";

describeDumps([...getReleases(FORMAT_VERSIONS), ...drafts, source]);
