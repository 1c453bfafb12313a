/** Adds advice to what is stored and reported about an error of the app's query, without changing it. */

const adviceByError = new WeakMap<object, string>();

export const amendError = (error: Error, advice: string): void =>
  void adviceByError.set(error, advice);

/** Returns a copy that inherits all other fields, if the error has advice, and otherwise the error. */
export function withAmendments(error: unknown): unknown {
  const advice = adviceByError.get(Object(error));
  if (advice === undefined) return error;
  const { message, stack } = error as Error;
  const value = `${message}. ${advice}`;
  const fields = { message: { value }, stack: { value: stack?.replace(message, () => value) } };
  return Object.create(error as Error, fields);
}
