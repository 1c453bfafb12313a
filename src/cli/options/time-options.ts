/** Fixes a command's time filters to instants, and tells the operator how filters were read. */
import process from "node:process";
import { suggestPayloadConditions } from "../../admin/jobs/payload-filters.js";
import type { UnknownRecord } from "../../base/options.js";
import { formatUtc, shellQuote } from "../../feature-admin/format.js";
import {
  parseRelativeTime,
  parseTimeFilter,
  parseTimeFilters,
  type TimeFilterKey,
} from "../../operator/input/time-filters.js";
import { defineCommand } from "../command.js";
import { toPrintable } from "../terminal/output.js";

const MEANING_BY_FLAG: Readonly<Record<string, string>> = {
  since: "due (if queued), started (if running) or finished since",
  until: "due (if queued), started (if running) or finished before",
  "enqueued-since": "enqueued since",
  "enqueued-until": "enqueued before",
  before: "finished before",
};

const getTimeOptions = (options: UnknownRecord): readonly (readonly [string, string])[] =>
  Object.entries(options).filter((entry): entry is [string, string] => entry[0] in MEANING_BY_FLAG);

const toKey = (flag: string): TimeFilterKey =>
  flag.replace("-s", "S").replace("-u", "U") as TimeFilterKey;

function describeLikelyMistake(where: string): string[] {
  const hint = suggestPayloadConditions(where);
  if (hint === undefined) return [];
  return [
    `--where: ${hint.reason} If nothing matches, try ${toPrintable(shellQuote(hint.where))}.\n`,
  ];
}

/** Like `defineCommand`, but `run` receives each time filter as an ISO 8601 timestamp. */
export const defineFilterCommand: typeof defineCommand = (command) =>
  defineCommand({
    ...command,
    run(context) {
      const now = new Date();
      const given: UnknownRecord = context.options;
      const instants: Record<string, string> = {};
      const notes = ((given["where"] ?? []) as readonly string[]).flatMap(describeLikelyMistake);
      // The flags are first read one by one, so that an error names its flag.
      const typed = getTimeOptions(given).map(
        ([flag, text]) => [flag, text, parseTimeFilter(`--${flag}`, text, now)] as const,
      );
      const ranges = parseTimeFilters(
        Object.fromEntries(typed.map(([flag, text]) => [toKey(flag), text])),
        now,
      );
      for (const [flag, text, alone] of typed) {
        const time = ranges[toKey(flag)] ?? alone;
        instants[flag] = time.toISOString();
        if (given["json"] !== true || parseRelativeTime(text, now) !== undefined)
          notes.push(`--${flag}: jobs ${MEANING_BY_FLAG[flag]} ${formatUtc(time)}\n`);
      }
      return command.run({
        ...context,
        options: { ...context.options, ...instants },
        async open(options) {
          // Connect first, so that the first line names the database.
          const connection = await context.open(options);
          for (const note of notes.splice(0)) process.stderr.write(note);
          return connection;
        },
      });
    },
  });

/** The flags that give the next page the same instants, each followed by a space. */
export const formatTimeOptions = (options: UnknownRecord): string =>
  getTimeOptions(options)
    .map(([flag, time]) => `--${flag} ${time} `)
    .join("");
