import type { Statement } from "../../drizzle/executor.js";
import { isMissingPlan } from "../../drizzle/sql-errors.js";
import { refusedBy } from "../../queries/settle/guard-job.js";
import { asArguments, plainText, type Sql } from "../../queries/without-parameters.js";
import { monotonicMs } from "../../time/clock.js";

/**
 * How long a plan is used, in milliseconds. A plan that was made for a nearly empty table reads all of it, and the
 * server would keep that plan while the table grows. The planner's settings are the app's, so we cannot forbid it.
 */
const PERIOD_MS = 3_000;

const plansOfClients = new WeakMap<object, KeptPlans>();

/**
 * The statements that we have prepared in one session of the app's pool. Planning is more than half of what the guard
 * of a commit costs (ADR 0016).
 *
 * Nothing is prepared behind a pooler. The first transaction of each period prepares nothing either, so only busy
 * sessions keep plans.
 */
export class KeptPlans {
  /** By their texts. */
  readonly #prepared = new Map<string, { readonly name: string; readonly periodEndsMs: number }>();
  #periodEndsMs = 0;
  #isAllowed: boolean | undefined;
  #isInUse = false;

  /** Gives the plans of a client, on which a transaction is about to begin. */
  static begin(client: object): KeptPlans {
    const plans = plansOfClients.get(client) ?? new KeptPlans();
    plansOfClients.set(client, plans);
    const nowMs = monotonicMs();
    plans.#isInUse = plans.#isAllowed === true && nowMs < plans.#periodEndsMs;
    if (!plans.#isInUse) plans.#periodEndsMs = nowMs + PERIOD_MS;
    return plans;
  }

  /** Notes whether the client has a session of the server to itself. One "no" holds for good. */
  noteSession(isOwn: boolean): void {
    this.#isAllowed = isOwn && this.#isAllowed !== false;
  }

  /** Sends statements as one text, by `query`. */
  send<T>(all: readonly Sql[], query: (text: string) => Promise<T>): Promise<T> {
    if (!this.#isInUse) return query(all.map(plainText).join("; "));
    const texts: string[] = [];
    for (const sql of all) {
      if (typeof sql === "string") texts.push(sql);
      else texts.push(...this.#executing(sql));
    }
    return query(texts.join("; ")).catch((error: unknown) => {
      // A rollback undoes neither `prepare` nor `deallocate`, and only a refusal by the guard tells that they ran.
      const isInDoubt = texts.length > all.length && refusedBy(error) === undefined;
      if (isInDoubt || isMissingPlan(error)) this.#isAllowed = false;
      throw error;
    });
  }

  /** The SQL that runs a statement by its plan, and prepares it first if that is due. */
  #executing(statement: Statement): readonly string[] {
    const known = this.#prepared.get(statement.text);
    // Another copy of this library may use the same pool.
    const name = known?.name ?? `${statement.name}_${crypto.randomUUID().slice(0, 8)}`;
    const execute = `execute ${name}${asArguments(statement)}`;
    if (known?.periodEndsMs === this.#periodEndsMs) return [execute];
    this.#prepared.set(statement.text, { name, periodEndsMs: this.#periodEndsMs });
    const prepare = `prepare ${name} as ${statement.text}`;
    return known === undefined ? [prepare, execute] : [`deallocate ${name}`, prepare, execute];
  }
}
