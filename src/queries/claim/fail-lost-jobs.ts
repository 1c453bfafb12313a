import { toFailing } from "../../row/transitions.js";
import { textList } from "../list-literals.js";
import { leaseEnd, wordIndexes } from "./claim-parts.js";
import { type ClaimRequest, extended } from "./claim-request.js";
import type { ClaimExtension } from "./claim-shape.js";
import { rowAbout } from "./claimed-row.js";
import { IS_CHOSEN_AS_LOST, leaseError } from "./scan.js";

const isFailing = `attempts >= max_attempts and cancel_requested_at is null and name in (select unnest($followed::text::text[]))`;

const failingPart = `
  failing as (
    update {jobs} as job
    set ${toFailing(leaseEnd)}, ${leaseError}
    where ${IS_CHOSEN_AS_LOST} and ${isFailing}
    returning ${rowAbout(`'"failing"'`, wordIndexes)}
  )`;

/**
 * Keeps scans from ending a lost job that has no attempt left and names a follow-up. The worker takes such a job over and
 * settles it as failed, so that all follow-ups are enqueued in one way.
 *
 * @param followed The served names whose jobs have a follow-up when they have failed.
 */
export function failLostJobs(followed: readonly string[]): (request: ClaimRequest) => ClaimRequest {
  const failing: ClaimExtension = {
    name: "failing",
    recovers: ` and (${isFailing}) is not true`,
    parts: () => failingPart,
    results: ["failing"],
    values: { followed: textList(followed) },
  };
  return (request) =>
    request.scan === undefined || followed.length === 0 ? request : extended(request, failing);
}
