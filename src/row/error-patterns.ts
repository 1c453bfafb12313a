/**
 * SQL that merges the fingerprints of errors that differ in a name, or in a number that is no status.
 *
 * One message cannot show whether "Ivo Park" is a value or a cause, like "Google Drive". So a part
 * is ignored only if one job name has failed with many values in its place. The id of such a pattern
 * says which parts it ignores, so that a filter needs only the job's own message.
 */
import {
  ENDING_STATUS_SQL,
  isOneOfSql,
  OUTLINE_ID_SQL,
  OUTLINED_SQL,
} from "./error-fingerprint.js";

const MIN_VALUES = 10;

/** With the prefix E, a backslash does not depend on `standard_conforming_strings`. */
const literal = (text: string): string => `E'${text.replaceAll("\\", "\\\\")}'`;

/** Latin, Greek and Cyrillic capitals are listed, because a class would depend on the locale. */
const NAME = String.raw`[A-Z\u00c0-\u00de\u0100-\u017f\u0391-\u03a9\u0400-\u042f][^ ,:;()]*`;
/** Capitalized words with their particles, such as "van der"; quoted text; a host or a file. */
const PART = String.raw`[ (]${NAME}(?:(?: [dlv][a-z][a-z]?)* ${NAME})*| "[^"]*"| ''[^'']*''| \u201c[^\u201d]*| [^ ]+\.[a-z][^ ,:;()]*`;

const REASON_PHRASES = [
  "Bad Request",
  "Unauthorized",
  "Forbidden",
  "Not Found",
  "Conflict",
  "Gone",
  "Too Many Requests",
  "Internal Server Error",
  "Bad Gateway",
  "Service Unavailable",
  "Gateway Timeout",
];
/** What follows is an identifier or a reason. A requeue of "Issuer down" must spare "Stolen card". */
const WORDS_BEFORE_CAUSE = [
  ["(reading", "(setting", "column", "constraint", "relation"],
  ["failed:", "declined:", "denied:", "refused:", "rejected:", "reason:", "because"],
].flat();
/** Such as EPIPE, AccessDenied or 'card_declined'. */
const CODE = String.raw`^.(?:[A-Z]\w*[A-Z_]\w*|.[a-z]+_[a-z_]+.)$`;

/** SQL condition: a part names a cause, however many different ones there are. */
const isCauseSql = (before: string, part: string): string => `
      ${isOneOfSql(`split_part(${before}, ' ', -1)`, WORDS_BEFORE_CAUSE)}
      or ${isOneOfSql(`btrim(${part}, ' (.')`, REASON_PHRASES)} or rtrim(${part}, '.') ~ ${literal(CODE)}`;

/** An outline's only digits are those of a status after a keyword, at its end. */
const WORDS_SQL = "rtrim(outline, '0123456789')";
const DIGITS_SQL = `substr(outline, length(${WORDS_SQL}) + 1)`;

/**
 * SQL for an array that has the outline's parts at its even indexes, and the text around them at
 * the odd ones. A word after "user" and the like is first given a capital, to make it a part.
 */
const PIECES_SQL = String.raw`string_to_array(regexp_replace(
      regexp_replace(${WORDS_SQL}, '(?:[Uu]ser|[Tt]enant|[Cc]ustomer|[Aa]ccount):? (?=[a-z])', E'\\&Xx', 'g'),
      ${literal(PART)}, chr(1) || E'\\&' || chr(1), 'g'), chr(1))`;

/** The text around the first four parts. Later ones always count. */
const SKELETON_SQL = "array[pieces[1], pieces[3], pieces[5], pieces[7]] || pieces[9:]";

/** A part of a message: its text, and its value if it may be ignored. */
type Part = Readonly<Record<"text" | "value", string>>;

const FIRST_WORD_SQL = "split_part(outline, ' ', 2)";
const NUMBER_SQL = `coalesce(ending, ${DIGITS_SQL})`;

/** Each has one bit of a pattern's id. */
const PARTS: readonly Part[] = [
  // The word after the error's name has a capital anyway. It is "Contact" as often as "Ivo".
  {
    text: FIRST_WORD_SQL,
    value: `case when pieces[1] not like '% %' and pieces[2] like ' % %' then ${FIRST_WORD_SQL} end`,
  },
  ...[2, 4, 6, 8].map((nth) => ({
    text: `pieces[${nth}]`,
    value: `case when not (${isCauseSql(`pieces[${nth - 1}]`, `pieces[${nth}]`)}) then pieces[${nth}] end`,
  })),
];

/** Numbers that no server sends show that the 404 among them is no status either. */
const NUMBER_BIT = 1 << PARTS.length;
const NO_STATUS_SQL = `case when ${NUMBER_SQL} !~ '^[^0-9]*(?:[2-5][0-3][0-9]|451|499)?[^0-9]*$' then ${NUMBER_SQL} end`;

const ignoresSql = (bit: number): string => `(ignored & ${bit}::bigint) <> 0`;

/**
 * A pattern's id has a byte of ones, a byte for `ignored`, a byte that hashes the first two words,
 * and five that hash the rest. With the third, a filter rejects most jobs before it splits them.
 */
const ID_HEAD_SQL = `((ignored - 256::bigint) << 8) | (hashtextextended(
      split_part(outline, ' ', 1) || case when ${ignoresSql(1)} then '' else ${FIRST_WORD_SQL} end, 0) & 255::bigint)`;
const KEPT_PARTS_SQL = PARTS.map(
  ({ text, value }, nth) =>
    `case when ${ignoresSql(1 << nth)} and ${value} is not null then null else ${text} end`,
).join(", ");
const PATTERN_ID_SQL = `((${ID_HEAD_SQL}) << 40) | (hashtextextended((${SKELETON_SQL} || array[${KEPT_PARTS_SQL},
      case when not ${ignoresSql(NUMBER_BIT)} then ${DIGITS_SQL} || ${ENDING_STATUS_SQL} end])::text, 0) & ${2 ** 40 - 1})`;

/** SQL condition: `last_error` has the fingerprint or the pattern `id`. */
export const hasErrorSql = (id = "$errorHash::bigint"): string => `(
    select ${id} = ${OUTLINE_ID_SQL} or case when (${id} >> 56) = -1 then (
      select case when (${id} >> 40) = (${ID_HEAD_SQL})
        then ${id} = (select ${PATTERN_ID_SQL} from (select ${PIECES_SQL} as pieces offset 0) as split) else false end
      from (select (${id} >> 48) & 255::bigint as ignored) as pattern
    ) else false end from ${OUTLINED_SQL})`;

/**
 * CTEs that end in `grouped`: the rows of `query`, with their group's id as `error_hash`. The query
 * must return `name`, and the columns of `OUTLINED_SQL`.
 *
 * 1. Split each distinct outline, and collect the numbers that end it.
 * 2. Find the parts that vary among the outlines of one skeleton and job name.
 * 3. Map the fingerprints of those skeletons to their patterns, for all job names.
 *
 * @param filter The id by which the rows were selected, if any. They are then one group.
 */
export const errorGroupCtes = (query: string, filter = "null::bigint"): string => `
  outlined_row as materialized (${query}),
  variant as materialized (
    select *, sum(cardinality(numbers)) over (partition by skeleton) >= ${MIN_VALUES} as is_common from (
      select *, ${PIECES_SQL} as pieces from (
        select outline, name, case when ending is not null then ${ENDING_STATUS_SQL} end as ending, array_agg(${NO_STATUS_SQL}) as numbers
        from (select distinct outline, name, ending from outlined_row where ${filter} is null) as job group by 1, 2, 3
      ) as job offset 0
    ) as split cross join hashtextextended((${SKELETON_SQL})::text, 0) as skeleton
  ),
  varying as (
    select skeleton, bit_or(flag)::bigint as ignored from (
      select skeleton, flag from variant cross join lateral (
        values ${PARTS.map(({ value }, nth) => `(${1 << nth}, ${value})`).join(", ")}
        union all select ${NUMBER_BIT}, unnest(numbers)
      ) as part (flag, value)
      where value is not null and is_common
      group by skeleton, flag, name having count(distinct value) >= ${MIN_VALUES}
    ) as part group by skeleton
  ),
  patterns as (select jsonb_object_agg(${OUTLINE_ID_SQL}, ${PATTERN_ID_SQL}) from variant join varying using (skeleton)),
  grouped as materialized (
    select *, coalesce(${filter}, ((table patterns) -> (${OUTLINE_ID_SQL})::text)::bigint, ${OUTLINE_ID_SQL}) as error_hash from outlined_row
  )`;
