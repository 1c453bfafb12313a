/** SQL that fingerprints error messages, to group jobs that failed with similar errors. */

/** Precedes the step name at the end of `last_error`. */
export const STEP_NAME_MARKER = ' (in step "';

/** Matches one character of a word. Unlike `\w`, it does not depend on the database locale. */
const WORD_CHAR_PATTERN = `[^][ "''(){}<>,;]`;

/**
 * HTTP status codes are part of the fingerprint, since 404 and 429 are different problems. A cheap
 * LIKE on these keywords skips the regular expression for most errors.
 */
const HTTP_STATUS_KEYWORDS = ["status", "code", "HTTP"];
const HTTP_STATUS_SQL = `case when ${HTTP_STATUS_KEYWORDS.map((word) => `last_error like '%${word}%'`).join(" or ")}
      then coalesce(substring(last_error, '(?:${HTTP_STATUS_KEYWORDS.join("|")})[ :=]+([1-5][0-9][0-9])'), substring(last_error, ' ([45][0-9][0-9]) status'), '') else '' end`;

/**
 * SQL for a 64-bit fingerprint of `last_error`. It ignores words that contain a digit, slash,
 * backslash or "@", which are usually ids, times, paths and addresses. It also ignores the step
 * name, which often identifies an item in a loop.
 *
 * Costs about 2 µs per row. It cannot be indexed: recovering an expired lease changes `last_error`,
 * and claims must not touch indexed columns (ADR 0009).
 */
export const ERROR_FINGERPRINT_SQL = `hashtextextended(
    left(regexp_replace(split_part(coalesce(last_error, ''), '${STEP_NAME_MARKER}', 1), '${WORD_CHAR_PATTERN}*[0-9/@\\\\]${WORD_CHAR_PATTERN}*', '', 'g'), 200)
      || ${HTTP_STATUS_SQL}, 0)`;
