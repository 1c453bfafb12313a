import type { Executor } from "../../drizzle/executor.js";
import type { TableNames } from "../../tables/table-names.js";
import { integerList, readIntegers } from "../list-literals.js";
import { template } from "../template.js";

/** Jobs that an operator wants to change. */
export interface ChangeRequest {
  readonly ids: readonly number[];
  /** Whether the statement runs in a transaction of the caller. */
  readonly isInTransaction: boolean;
  /**
   * The number of that transaction, from the answer to the first statement. Null for the first
   * statement.
   *
   * If the transaction is over, a driver may send the statement over a connection that others use
   * by now. In a transaction with another number nothing is changed.
   */
  readonly transaction: string | null;
}

/** What an operator should know beside the answer for a job. */
export interface Remark<A> {
  /** In a sentence: why the job was left as it was, or what spoke against its change. */
  readonly note?: string;
  /** The job was changed, although this answer spoke against it. */
  readonly despite?: A;
}

/** What became of the jobs. */
export interface ChangeAnswer<A> {
  /** Empty if the transaction was over. */
  readonly answers: ReadonlyMap<number, A | "busy">;
  readonly remarks?: ReadonlyMap<number, Remark<A>>;
  readonly transaction: string | null;
  /** The steps that have waited for jobs that the statement has ended. */
  readonly parents: readonly number[];
}

/** Changes jobs, and answers for each job. */
export type JobChange<A> = (executor: Executor, request: ChangeRequest) => Promise<ChangeAnswer<A>>;

/**
 * A CTE that locks the jobs of `ids` that fit, without waiting. An item that does not fit or could
 * not be locked has no `job_id`.
 */
export const lockedItems = (fits: string): string => `
  item as materialized (
    select given.id, job.id as job_id
    from unnest($ids::text::bigint[]) as given(id)
    left join lateral (
      select id from {jobs} where id = given.id and ${fits}
      -- Does not wait for a worker's statement that is changing the row.
      for no key update skip locked
    ) as job on true
    where $transaction::text is null or pg_current_xact_id_if_assigned()::text = $transaction::text
  )`;

/**
 * Whether the item is among the rows of `changed` that fit. This form uses a hash. A join would be
 * planned for few jobs, and take minutes for a hundred thousand.
 */
export const isChanged = (fits = "true"): string =>
  `item.id in (select id from changed where ${fits})`;

/** For the select list: the number of the transaction, in which later statements must run too. */
export const ownTransaction = `case when $in_transaction::boolean then pg_current_xact_id()::text end as transaction`;

/**
 * Prepares a statement whose answer has the columns `id`, `answer` and `transaction`, and maybe
 * `parents`.
 */
export function jobChange<A extends string>(
  name: string,
  text: string,
  tables: TableNames,
): JobChange<A> {
  const prepared = template(name, text, tables);
  return async (executor, { ids, isInTransaction, transaction }) => {
    const rows = await executor.run(
      prepared.bind({
        ids: integerList(ids),
        in_transaction: isInTransaction,
        transaction,
      }),
    );
    return {
      answers: new Map(rows.map((row) => [Number(row["id"]), row["answer"] as A | "busy"])),
      transaction: (rows[0]?.["transaction"] as string | null | undefined) ?? transaction,
      parents: rows.flatMap(({ parents }) => readIntegers(parents)),
    };
  };
}
