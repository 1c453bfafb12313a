/** The calls that act as their job even inside a shared limiter. */
import { sql } from "drizzle-orm";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, beforeAll, expect, test } from "vitest";
import { runStatements, uniqueRole } from "../../support/roles.js";
import {
  type Args,
  type Db,
  EACH_AS_ITSELF,
  listAdded,
  queue,
  runForEachTenant,
  type Tx,
} from "./app.js";
import { createPQueue } from "./limiters.js";

const admin = createAdmin({ queue });
const DIGEST = { key: "digest", cron: "0 8 * * *" };

const CALLS: Record<string, (tx: Tx, tenant: string) => Promise<unknown>> = {
  enqueue: (tx, tenant) => queue.enqueue(tx, "mail", tenant),
  "an enqueue whose key is a month": (tx, tenant) => queue.enqueue(tx, "monthly", tenant),
  enqueueMany: (tx, payload) => queue.enqueueMany(tx, [{ name: "mail", payload }]),
  enqueueNow: (tx, tenant) => queue.enqueueNow(tx, "mail", tenant),
  send: (tx, tenant) => queue.send(tx, "signedUp", "user", tenant),
  sendNow: (tx, tenant) => queue.sendNow(tx, "signedUp", "user", tenant),
  schedule: (tx, tenant) => queue.schedule(tx, "mail", tenant, DIGEST),
  async unschedule(tx, tenant) {
    await queue.schedule(tx, "mail", tenant, { ...DIGEST, context: { tenant } });
    await queue.unschedule(tx, "mail", { key: DIGEST.key });
    await queue.enqueue(tx, "mail", tenant);
  },
  "an admin call": async (tx, tenant) => {
    const { id } = await queue.enqueue(tx, "mail", tenant);
    await admin.cancel(tx, { id, tenant });
  },
  "an enqueue on a proxy of tx": (tx, tenant) => queue.enqueue(new Proxy(tx, {}), "mail", tenant),
  "an enqueue in a savepoint": (tx, tenant) =>
    tx.transaction((inner) => inner.transaction((deep) => queue.enqueue(deep, "mail", tenant))),
};

type App = { db: Db; close(): Promise<void> };

const tenantRole = uniqueRole("tenant");

/** Tests each call on the `tx` of a commit that surrounds the limiter, under the tenant's role. */
export function testCallsOnTx(open: () => Promise<App>): void {
  let app: App;
  beforeAll(async () => {
    app = await open();
    await runStatements(app.db, `create role ${tenantRole}`);
  });
  afterAll(async () => {
    await runStatements(app.db, `drop role ${tenantRole}`);
    await app.close();
  });

  const beforeCommit = (tx: Tx) => tx.execute(sql`select set_config('role', ${tenantRole}, true)`);

  test.for(Object.entries(CALLS))("%s acts as the job that owns tx", async ([, call]) => {
    const limit = createPQueue();
    const handler = ({ payload, commit }: Args) =>
      commit((tx: Tx) => limit(() => call(tx, payload)));
    await runForEachTenant(app.db, handler, { worker: { beforeCommit } });
    expect(await listAdded(app.db)).toEqual(EACH_AS_ITSELF);
  });

  test("a savepoint that surrounds the limiter belongs to its job", async () => {
    const limit = createPQueue();
    await runForEachTenant(app.db, ({ payload, step }: Args) =>
      step.commit("mail", (tx: Tx) =>
        tx.transaction((inner) => limit(() => queue.enqueue(inner, "mail", payload))),
      ),
    );
    expect(await listAdded(app.db)).toEqual(EACH_AS_ITSELF);
  });
}
