/**
 * The write that a commit's callback has returned unstarted, as in `(tx) => tx.insert(…)`. No code
 * of the app waits for its answer, so it can share a round trip with the guard (ADR 0065).
 */
import { withResolvers } from "../../base/with-resolvers.js";
import { getEntityKind } from "../destination.js";
import { getSession, hasOriginalMethod, isDeclaredAs } from "./wrappers.js";

/** The class in which node-postgres turns the server's messages into a query's result. */
type ResultReader = new (
  config: object,
  values: undefined,
  callback: (error: unknown, result: unknown) => void,
) => {
  handleCommandComplete(message: { readonly text: string }): void;
  handleReadyForQuery(): void;
};

const WRITE_KIND = /^Pg(?:Async)?(Insert|Update|Delete)$/;

/**
 * Returns the command of a write after which Drizzle runs nothing that could fail, since it maps no
 * rows and clears no cache. Returns undefined for anything else.
 */
export function getPlainCommand(query: unknown): string | undefined {
  // This comes first, because it reads no property of a proxy.
  if (!hasOriginalMethod(Object(query), "then")) return undefined;
  const [, command] = WRITE_KIND.exec(getEntityKind(Object(query)) ?? "") ?? [];
  return command && isPlain(Object(query)) ? command.toUpperCase() : undefined;
}

function isPlain(write: { readonly config?: object; readonly execute?: unknown }): boolean {
  const { config, execute } = write;
  const session: { readonly cache?: object } = Object(getSession(write));
  return (
    isDeclaredAs(execute, "execute") &&
    !(Symbol.toStringTag in execute) &&
    hasOriginalMethod(session, "prepareQuery") &&
    Object(config).returning === undefined &&
    (session.cache === undefined || getEntityKind(session.cache) === "NoopCache")
  );
}

/** Encoding an object can fail. Without any values, the text may hold several statements. */
const arePlainValues = (values: unknown): values is readonly unknown[] =>
  Array.isArray(values) && values.length > 0 && values.every((value) => Object(value) !== value);

/** A query as Drizzle has passed it to the driver. */
interface HeldQuery {
  readonly config: { readonly text: string };
  readonly values: readonly unknown[];
  /** Passes it on to the driver, in a round trip of its own. */
  readonly send: () => Promise<unknown>;
}

export class LastWrite {
  /** Undefined unless Drizzle has passed a query that can be held. */
  query: HeldQuery | undefined;
  /** What Drizzle waits for in place of the driver's answer. */
  readonly #answer = withResolvers<unknown>();
  /** What awaiting the query gives, with Drizzle's own error. */
  result: Promise<unknown> = this.#answer.promise;
  hasFailed = false;
  readonly #Reader: ResultReader;
  readonly #command: string;

  constructor(Reader: ResultReader, command: string) {
    this.#Reader = Reader;
    this.#command = command;
  }

  /** Returns undefined if the query cannot be held, or another one already is. */
  hold(config: HeldQuery["config"], values: unknown, send: HeldQuery["send"]): unknown {
    if (this.query !== undefined || !arePlainValues(values)) return undefined;
    this.query = { config, values, send };
    return this.#answer.promise;
  }

  sendAlone(): void {
    this.query?.send().then(this.#answer.resolve, (error: unknown) => this.fail(error));
  }

  /** @param tag The server's answer, such as `INSERT 0 1`. */
  complete(tag: string): void {
    this.#answer.resolve(this.#toResult(tag));
  }

  fail(error: unknown): void {
    this.hasFailed = true;
    this.#answer.reject(error);
  }

  /** If the answer was lost although the write has committed, the result's `rowCount` is null. */
  getCommittedResult(): Promise<unknown> {
    return this.result.catch(() => this.#toResult(this.#command));
  }

  #toResult(tag: string): unknown {
    let result: unknown;
    const reader = new this.#Reader({ ...this.query?.config }, undefined, (_, r) => (result = r));
    reader.handleCommandComplete({ text: tag });
    reader.handleReadyForQuery();
    return result;
  }
}
