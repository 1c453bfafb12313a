/**
 * Checks that the current public types can replace those of the previous release, by compiling the
 * `fits.ts` of every release against it. The release checks do so against the older ones too.
 *
 *     npm run typecheck:frozen
 */
import process from "node:process";
import { compileWithRelease, getFitsFile } from "../../test/compatibility/compile-with-release.js";
import { PREVIOUS_VERSION, VERSIONS } from "../../test/compatibility/versions.js";

const files = VERSIONS.map(getFitsFile);
const errors = files.flatMap(compileWithRelease(PREVIOUS_VERSION, files).errorsIn);
if (errors.length > 0) {
  process.stderr.write(
    `These types would break code written for ${PREVIOUS_VERSION}:\n${errors.join("\n")}\n`,
  );
  process.exitCode = 1;
}
