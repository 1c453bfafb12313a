/** Adds to what is stored and reported about an error of the app's query, without changing it. */

const copies = new WeakMap<object, object>();

/** Returns our copy of the driver's error if there is one, and otherwise that error. */
export const withAmendments = (error: unknown): unknown => copies.get(Object(error)) ?? error;

/** The copy inherits all other fields, including earlier amendments. */
export function amendError(error: object, field: "message" | "stack", value: unknown): void {
  copies.set(error, Object.create(copies.get(error) ?? error, { [field]: { value } }));
}
