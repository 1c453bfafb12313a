import { ALL_MEANINGS } from "../admin/report/change-meanings.js";

/**
 * The results of an action, as the next page shows them. The address contains only codes and
 * counts, so nobody can make the page show another text.
 */
const ANSWERS: ReadonlyMap<string, string> = new Map([
  ...Object.entries(ALL_MEANINGS).flatMap(([answer, { counted, despite }]): [string, string][] =>
    despite === undefined
      ? [[answer, counted]]
      : [
          [answer, counted],
          [`despite_${answer}`, despite],
        ],
  ),
  ["child", "enqueued by steps of these: they go on"],
  ["paused", "paused"],
  ["paused_unknown", "paused, but no job or worker has a queue of this name"],
  ["resumed", "resumed"],
  ["unchanged", "so before: nothing was changed"],
]);

/** Counts the results and encodes them for the address of the next page. */
export function encodeResults(answers: readonly string[]): string {
  const counts = new Map<string, number>();
  for (const answer of answers) counts.set(answer, (counts.get(answer) ?? 0) + 1);
  return [...counts].map(([answer, count]) => `${answer}-${count}`).join(".") || "none";
}

/** Writes the encoded results as a sentence. Undefined if there are none. */
export function resultText(told: string | null): string | undefined {
  if (told === "none") return "No job was chosen.";
  const parts = (told ?? "").split(".", ANSWERS.size).flatMap((part) => {
    const [, answer = "", count = ""] = /^([a-z_]+)-([1-9]\d{0,5})$/.exec(part) ?? [];
    const words = ANSWERS.get(answer);
    return words === undefined ? [] : [{ count, words }];
  });
  const [first] = parts;
  if (first === undefined) return undefined;
  if (parts.length === 1 && first.count === "1")
    return `${first.words.charAt(0).toUpperCase()}${first.words.slice(1)}.`;
  return `${parts.map(({ count, words }) => `${count} ${words}`).join("; ")}.`;
}
