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

/** A part of a message. */
interface Part {
  readonly text: string;
  /** The text, if it has a place where a value may be. */
  readonly candidate: string;
  /** SQL condition: a candidate may be ignored. It reads only the skeleton of `pieces`. */
  readonly isValue: (candidate: string) => string;
}

const FIRST_WORD_SQL = "split_part(outline, ' ', 2)";
const NUMBER_SQL = `coalesce(ending, ${DIGITS_SQL})`;

/** Each has one bit of a pattern's id. */
const PARTS: readonly Part[] = [
  // The word after the error's name has a capital anyway. It is "Contact" as often as "Ivo".
  {
    text: FIRST_WORD_SQL,
    candidate: `case when pieces[1] not like '% %' and pieces[2] like ' % %' then ${FIRST_WORD_SQL} end`,
    isValue: (word) => `${word} is not null`,
  },
  ...[2, 4, 6, 8].map((nth) => ({
    text: `pieces[${nth}]`,
    candidate: `pieces[${nth}]`,
    isValue: (part: string) => `not (${isCauseSql(`pieces[${nth - 1}]`, part)})`,
  })),
];

/** Numbers that no server sends show that the 404 among them is no status either. */
const NUMBER_BIT = 1 << PARTS.length;
const NO_STATUS_SQL = `case when ending <> '' or right(outline, 1) between '0' and '9' then
      case when ${NUMBER_SQL} !~ '^[^0-9]*(?:[2-5][0-3][0-9]|451|499)?[^0-9]*$' then ${NUMBER_SQL} end end`;

const ignoresSql = (bit: number): string => `(ignored & ${bit}::bigint) <> 0`;

/**
 * A pattern's id has a byte of ones, a byte for `ignored`, a byte that hashes the first two words,
 * and five that hash the rest. With the third, a filter rejects most jobs before it splits them.
 */
const ID_HEAD_SQL = `((ignored - 256::bigint) << 8) | (hashtextextended(
      split_part(outline, ' ', 1) || case when ${ignoresSql(1)} then '' else ${FIRST_WORD_SQL} end, 0) & 255::bigint)`;
const KEPT_PARTS_SQL = PARTS.map(
  ({ text, candidate, isValue }, nth) =>
    `case when ${ignoresSql(1 << nth)} and ${isValue(candidate)} then null else ${text} end`,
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

/** A part's bit if it has enough values. The test of a value is costly, so this stops early. */
const varyingBitSql = ({ isValue }: Part, nth: number): string => `coalesce((
        select ${1 << nth} from unnest(candidates_${nth}) as part where ${isValue("part")} offset ${MIN_VALUES - 1} limit 1), 0)`;

/**
 * CTEs that end in `grouped`: the rows of `query`, with their group's id as `error_hash`. The query
 * must return `name`, and the columns of `OUTLINED_SQL`.
 *
 * 1. Split each distinct outline, and collect the numbers that end it.
 * 2. Find the parts that vary among the outlines of one skeleton and job name.
 * 3. Map the fingerprints of those skeletons to their patterns, for all job names.
 *
 * @param filter The id by which the rows were selected, if any. They are then one group.
 * @param evidence More rows with `outline`, `ending` and `name`, which only show what varies.
 */
export const errorGroupCtes = (
  query: string,
  filter = "null::bigint",
  evidence?: string,
): string => `
  outlined_row as materialized (${query}),
  variant as materialized (
    select *, hashtextextended((${SKELETON_SQL})::text, 0) as skeleton from (
      select *, ${PIECES_SQL} as pieces from (
        select outline, name, case when ending is not null then ${ENDING_STATUS_SQL} end as ending,
          string_agg(${NO_STATUS_SQL}, ' ') as numbers
        from ${evidence ? `(select outline, ending, name from outlined_row union all ${evidence}) as seen` : "outlined_row"}
        where ${filter} is null group by 1, 2, 3
      ) as job offset 0
    ) as split
  ),
  varying as (
    select skeleton, bit_or(flag)::bigint as ignored from (
      select skeleton, ${PARTS.map(varyingBitSql).join(" | ")} as flag from (
        select skeleton, min(pieces) as pieces, ${PARTS.map(({ candidate }, nth) => `array_agg(distinct ${candidate}) as candidates_${nth}`).join(", ")}
        from variant where skeleton in (select skeleton from variant group by skeleton having count(*) >= ${MIN_VALUES})
        group by skeleton, name
      ) as alike
      union all
      select skeleton, ${NUMBER_BIT} from (select skeleton, name, unnest(string_to_array(numbers, ' ')) as number from variant) as job
      group by skeleton, name having count(distinct number) >= ${MIN_VALUES}
    ) as part group by skeleton having bit_or(flag) > 0
  ),
  patterns as (select jsonb_object_agg(${OUTLINE_ID_SQL}, ${PATTERN_ID_SQL}) from variant join varying using (skeleton)),
  grouped as materialized (
    select *, coalesce(${filter}, ((table patterns) -> (${OUTLINE_ID_SQL})::text)::bigint, ${OUTLINE_ID_SQL}) as error_hash from outlined_row
  )`;
