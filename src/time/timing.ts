/**
 * The built-in times for a server that may be gone, in milliseconds. They are no option. The library's own tests
 * shorten them, so read them when they are needed, and not when a module is loaded.
 */
export const timing = {
  /** How long a connection or an answer may take. A statement may have to wait for locks, or step over many dead index entries. */
  answerMs: 10_000,
  /** How often a worker checks what may change without a word: its listening session, a long transaction, the right to write. */
  checkEveryMs: 10_000,
};
