/** SQL that tells which failed jobs have errors that are alike. */

/** What comes before the name of the step, at the end of `last_error`. */
export const IN_STEP = ' (in step "';

/** What words are made of. No classes such as `\w`, whose meaning depends on the database's locale. */
const LETTER = `[^][ "''(){}<>,;]`;

/** A status code counts, since 404 and 429 are two troubles. Most errors have none, and are soon done with. */
const WORDS = ["status", "code", "HTTP"];
const STATUS = `case when ${WORDS.map((word) => `last_error like '%${word}%'`).join(" or ")}
      then coalesce(substring(last_error from '(?:${WORDS.join("|")})[ :=]+([1-5][0-9][0-9])'), '') else '' end`;

/**
 * SQL for the kind of the error in the row at hand: a 64-bit number that is the same for errors
 * that are alike. They are if they differ only in words with a digit, a slash, a backslash or an
 * "@": ids, times, paths and addresses. The step does not count, since in a loop its name holds the item.
 *
 * It takes the server some 2 µs for each row. No index holds it: a claim that takes over a lost job
 * changes `last_error` (ADR 0009).
 */
export const ERROR_KIND = `hashtextextended(
    left(regexp_replace(split_part(coalesce(last_error, ''), '${IN_STEP}', 1), '${LETTER}*[0-9/@\\\\]${LETTER}*', '', 'g'), 200)
      || ${STATUS}, 0)`;
