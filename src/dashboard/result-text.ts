/**
 * The results of an action, as the next page shows them. The address contains only codes and
 * counts, so nobody can make the page show another text.
 */
const ANSWERS: ReadonlyMap<string, string> = new Map([
  ["cancelled", "cancelled"],
  ["requested", "asked to end: the worker notices at its next renewal"],
  ["ended", "had ended before"],
  ["child", "enqueued by steps of these: they go on"],
  ["requeued", "queued again"],
  ["despite_handled", "queued again, although its parent went on without it, or has ended"],
  ["despite_gave_up", "queued again, although later steps or a follow-up may have undone its work"],
  [
    "despite_keys_taken",
    "queued again; its children that are done under an idempotency key do not run again",
  ],
  [
    "handled",
    "skipped: its parent went on without it, or has ended, so a run could be a second effect. Decide on its page",
  ],
  [
    "gave_up",
    "skipped: later steps or a follow-up may have undone its work, so decide on its page",
  ],
  ["replaced", "left as it was: its parent began anew, and has replaced it"],
  [
    "keys_taken",
    "left as it was: it may have undone children that are done under an idempotency key, and these would not run again. The command requeue --anew names them",
  ],
  ["open", "queued or running anyway"],
  ["done", "done, which is not repeated: enqueue another one"],
  ["outdated", "left as it was: it is debounced, and a later one of its key has newer data"],
  [
    "unknown",
    "left as it was: it is debounced, and no table tells whether a later one of its key has run",
  ],
  ["skipped", "skipped: the ordering key goes on"],
  ["not_holding", "left as it was: it holds no ordering key"],
  ["due", "due now"],
  ["blocked", "due now, behind an earlier job of its ordering key"],
  ["waits", "waiting for a message or for other jobs: it goes on only if its code no longer does"],
  ["running", "running already"],
  ["busy", "locked by another transaction just now: try again"],
  ["missing", "not there any more"],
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
