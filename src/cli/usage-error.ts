/** Thrown for invalid command-line usage, before anything is changed. */
export class UsageError extends Error {
  override readonly name: string = "UsageError";
}
