import { randomUUID } from "node:crypto";

/** How many keys the events have among them. Each has one event on its way, so this is also the publisher's window. */
export const KEYS = 100;

/** The name of the exchange, and of the one queue that takes its messages. */
export const EXCHANGE = "bench";

/** Makes the event with this number. The events get their keys in turn. */
export const eventOf = (number: number) => ({
  id: randomUUID(),
  key: `key ${number % KEYS}`,
  type: "counted",
  data: number,
});

/** Throws unless each of so many events has arrived once, and after the earlier ones of its key. */
export function checkArrivals(numbers: readonly number[], count: number): void {
  const next = Array.from({ length: KEYS }, (_, key) => key);
  for (const number of numbers) {
    const expected = next[number % KEYS];
    if (number !== expected) throw new Error(`Event ${number} arrived in place of ${expected}.`);
    next[number % KEYS] = number + KEYS;
  }
  if (numbers.length !== count) throw new Error(`${numbers.length} of ${count} events arrived.`);
}
