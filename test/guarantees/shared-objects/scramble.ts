/** What a row does to an object that has crossed the boundary: `scramble` it, or nothing. */
export type Change = (...values: unknown[]) => void;

/** Changes every part of the values in place, as a loop that reuses them might. */
export const scramble: Change = (...values) => {
  for (const value of values) {
    if (value instanceof Date) value.setUTCDate(value.getUTCDate() + 1);
    else if (Array.isArray(value)) scramble(...value.splice(0));
    else if (typeof value === "object" && value !== null)
      for (const [key, member] of Object.entries(value)) {
        scramble(member);
        if (typeof member === "string") Reflect.set(value, key, `${member}!`);
        if (typeof member === "number") Reflect.set(value, key, member + 1);
        if (typeof member === "boolean") Reflect.set(value, key, !member);
      }
  }
};

export const keep: Change = () => {};

const DAY_MS = 86_400_000;
const START_MS = Date.now();

/** A new `Date` that is the same in both runs of a row. */
export const inDays = (days: number): Date => new Date(START_MS + days * DAY_MS);

const toDays = (ms: number): string => `${Math.round(ms / DAY_MS)} days`;

/** Rounds times and durations to days, so that two runs can be compared. */
export function withoutClock(value: unknown): unknown {
  const text = JSON.stringify(value ?? null, (key, member: unknown) => {
    if (key.endsWith("Ms") && typeof member === "number") return toDays(member);
    if (typeof member !== "string") return member;
    if (/^\d{4}-\d\d-\d\dT/.test(member)) return toDays(Date.parse(member) - START_MS);
    return member.replaceAll(/\d+ (?:ms|s|min) ago/g, `${toDays(0)} ago`);
  });
  return JSON.parse(text);
}
