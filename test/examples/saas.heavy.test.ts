import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { waitUntil } from "../support/wait-until.js";
import { BILLING_SECRET, createSaasApp, type SaasApp, type SaasProgram } from "./saas-app.js";

let app: SaasApp;
let server: SaasProgram;

/** For each user, the webhooks received and the function that responds to the next one. */
const inboxes = new Map<
  string,
  { received: unknown[]; answer(response: ServerResponse): unknown }
>();
const receiver = createServer((request, response) => {
  void json(request).then((body) => {
    const inbox = inboxes.get(request.url?.slice(1) ?? "");
    inbox?.received.push(body);
    return inbox?.answer(response);
  });
});

beforeAll(async () => {
  await once(receiver.listen(0, "127.0.0.1"), "listening");
  app = await createSaasApp();
  server = await app.start("server");
});

afterAll(async () => {
  receiver.close();
  const ended = await server.stop();
  await app.remove();
  assert.equal(ended.code, 0, ended.output);
  assert.match(ended.output, /^Listening on port \d+\n$/);
});

async function call<T>(route: string, token: string, body?: unknown): Promise<T> {
  const [method = "", path] = route.split(" ");
  const response = await fetch(`${server.origin}${path}`, {
    method,
    headers: { authorization: `Bearer ${token}` },
    body: body === undefined ? null : JSON.stringify(body),
  });
  if (!response.ok) throw new Error(`${route}: ${response.status}\n${server.output()}`);
  return (response.status === 204 ? undefined : await response.json()) as T;
}

async function signUp(name: string) {
  const inbox = { received: [] as unknown[], answer: (to: ServerResponse): unknown => to.end() };
  inboxes.set(name, inbox);
  const user = `${name}@example.com`;
  const webhookUrl = `http://127.0.0.1:${(receiver.address() as AddressInfo).port}/${name}`;
  const { tenant, token } = await call<{ tenant: string; token: string }>("POST /sign-up", "none", {
    user,
    webhookUrl,
  });
  return {
    tenant,
    user,
    inbox,
    call: <T>(route: string) => call<T>(route, token),
    account: () => call<{ plan: string; isReady: boolean }>("GET /account", token),
    waitForWebhooks: (count: number) =>
      waitUntil(`${name} has ${count} webhooks`, () => inbox.received.length >= count),
  };
}

/** Signs up, and waits until the jobs of the sign-up are done. */
async function signUpAndOnboard(name: string) {
  const customer = await signUp(name);
  await waitUntil(`all jobs of ${name} are done`, async () =>
    (await listTenantJobs(customer.tenant)).every(({ status }) => status === "done"),
  );
  expect(customer.inbox.received.splice(0)).toEqual([
    { type: "contactsSynced", tenant: customer.tenant, count: 2 },
  ]);
  return customer;
}

async function listTenantJobs(tenant: string) {
  const { rows } = await app.database.pool.query<{ name: string; status: string }>(
    "select name, status, waits_for from queue_jobs where context->>'tenant' = $1 order by id",
    [tenant],
  );
  return rows;
}

const upgrade = (id: string, tenant: string) =>
  call("POST /billing/webhook", BILLING_SECRET, { id, type: "planChanged", tenant, plan: "pro" });

test("a user who requests two contact syncs sees one sync job in their own job list", async () => {
  const [ada] = await Promise.all([signUp("ada"), signUp("ben")]);
  const { id } = await ada.call<{ id: number }>("POST /contacts/sync");
  expect(await ada.call("POST /contacts/sync")).toEqual({ id, created: false });
  expect(await ada.call("GET /account/jobs")).toEqual([
    { id, name: "syncContacts", status: "queued", waitsFor: "worker" },
    { id: expect.any(Number), name: "onboard", status: "queued", waitsFor: "worker" },
  ]);
});

describe("with a worker", () => {
  let worker: SaasProgram;
  beforeAll(async () => {
    worker = await app.start("worker");
  });
  afterAll(async () => {
    const ended = await worker.stop();
    assert.equal(ended.code, 0, ended.output);
  });

  test("a sign-up runs its three jobs with the request's tenant and request id", async () => {
    const cleo = await signUpAndOnboard("cleo");
    expect(await listTenantJobs(cleo.tenant)).toMatchObject(
      ["onboard", "syncContacts", "deliverWebhook"].map((name) => ({ name })),
    );
    expect(await cleo.account()).toMatchObject({ plan: "free", isReady: true });
    expect(await cleo.call("GET /contacts")).toMatchObject([
      { tenant: cleo.tenant },
      { tenant: cleo.tenant },
    ]);
    expect(worker.output()).toMatch(/^\[[\da-f-]{36}\] onboard: begins with 2 contacts$/m);
  });

  test("onboarding completes even if the user requested a sync before the worker started", async () => {
    const unready = () => app.database.pool.query("select id from tenants where not is_ready");
    await expect.poll(unready).toMatchObject({ rows: [] });
  });

  test("the readiness and liveness probes return 200", async () => {
    await expect.poll(async () => (await fetch(`${worker.origin}/ready`)).status).toBe(200);
    expect((await fetch(`${worker.origin}/alive`)).status).toBe(200);
  });

  test("a tenant's job cannot write the rows of another tenant", async () => {
    const [dan, eve] = await Promise.all([signUpAndOnboard("dan"), signUpAndOnboard("eve")]);
    const before = await eve.call("GET /contacts");
    const { rows } = await app.database.pool.query(
      `insert into queue_jobs (queue, name, max_attempts, context, payload)
       values ('default', 'syncContacts', 1, $1, $2) returning id`,
      [
        { tenant: dan.tenant, requestId: "with a wrong payload" },
        { tenant: eve.tenant, user: dan.user },
      ],
    );
    const ended = await waitUntil("the job has finished", async () => {
      const found = await app.database.pool.query(
        "select status, error_history::text from queue_jobs where id = $1 and finished_at is not null",
        [rows[0].id],
      );
      return found.rows[0];
    });
    expect(ended).toEqual({
      status: "failed",
      error_history: expect.stringContaining("violates row-level security policy"),
    });
    expect(await eve.call("GET /contacts")).toEqual(before);
  });

  test("a duplicate billing webhook upgrades the plan once and raises the tenant's concurrency limit", async () => {
    const finn = await signUpAndOnboard("finn");
    const pendingResponses: ServerResponse[] = [];
    finn.inbox.answer = (response) => pendingResponses.push(response);
    expect(await upgrade("event of Finn", finn.tenant)).toEqual({ isDuplicate: false });
    expect(await upgrade("event of Finn", finn.tenant)).toEqual({ isDuplicate: true });
    await expect.poll(finn.account).toMatchObject({ plan: "pro" });
    expect(
      (await listTenantJobs(finn.tenant)).filter(({ name }) => name === "applyPlan"),
    ).toHaveLength(1);

    // The free plan allows one webhook at a time.
    await finn.call("POST /contacts/sync");
    await finn.waitForWebhooks(2);
    expect(pendingResponses.map(({ closed }) => closed)).toEqual([false, false]);
    for (const response of pendingResponses) response.end();
  });

  test("a 429 throttles only that tenant's webhooks, and deleting the account cancels them", async () => {
    const [gil, hana] = await Promise.all([signUpAndOnboard("gil"), signUpAndOnboard("hana")]);
    gil.inbox.answer = (response) => response.writeHead(429, { "retry-after": "600" }).end();
    const deliveries = async () =>
      (await listTenantJobs(gil.tenant)).filter(({ name }) => name === "deliverWebhook").slice(1);
    await gil.call("POST /contacts/sync");
    await expect.poll(deliveries).toMatchObject([{ status: "queued", waits_for: "snooze" }]);

    await upgrade("event of Gil", gil.tenant);
    await upgrade("event of Hana", hana.tenant);
    await hana.waitForWebhooks(1);
    expect(await deliveries()).toMatchObject([{ status: "queued" }, { status: "queued" }]);

    await gil.call("DELETE /account");
    expect(await deliveries()).toMatchObject([{ status: "cancelled" }, { status: "cancelled" }]);
    expect(gil.inbox.received).toHaveLength(1);
  });
});
