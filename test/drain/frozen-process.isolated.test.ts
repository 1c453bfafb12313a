import process from "node:process";
import { afterAll, afterEach, beforeAll, describe, expect, test } from "vitest";
import { type Fixture, openFixture } from "../support/fixture.js";
import { createTcpProxy } from "../support/tcp-proxy.js";
import { waitUntil } from "../support/wait-until.js";
import { spawnWorkerProcess } from "../support/worker-process.js";
import { queue } from "./fixture.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const listSessions = () =>
  fixture.rows(
    "select pid from pg_stat_activity where datname = current_database() and application_name = 'drizzle-queue main'",
  );

/** Starts the process, and has it run a first job. */
async function startApp(url: string, idleMs: number) {
  const env = { DATABASE_URL: url, IDLE_MS: String(idleMs) };
  const app = spawnWorkerProcess(new URL("./frozen-process.ts", import.meta.url), { env });
  await app.waitFor("ready");
  const runJob = async () => {
    const { id } = await queue.enqueueNow(fixture.db, "note", {});
    app.kill("SIGUSR2");
    app.kill("SIGCONT");
    expect(await app.waitFor("answered")).toMatchObject({ done: 1 });
    expect(await fixture.job(id)).toMatchObject({ status: "done", attempts: 1 });
  };
  await runJob();
  const countErrors = () => app.messages.filter(({ type }) => type === "statement.errored").length;
  return { app, runJob, countErrors };
}

describe.skipIf(process.platform === "win32")("a drain's kept connection", () => {
  test("is ended by the server while the process is frozen, and the next call opens another", async () => {
    const { app, runJob, countErrors } = await startApp(fixture.url, 1_500);
    app.kill("SIGSTOP");
    expect(await listSessions()).toHaveLength(1);
    await waitUntil("the server ends the session", async () => (await listSessions()).length === 0);
    await runJob();
    expect(countErrors()).toBe(0);
  });

  test("is reused after a short freeze, unless the network has dropped it meanwhile", async () => {
    const proxy = await createTcpProxy(fixture.url);
    const { app, runJob, countErrors } = await startApp(proxy.url, 10_000);
    app.kill("SIGSTOP");
    const sessions = await listSessions();
    expect(sessions).toHaveLength(1);
    await runJob();
    expect(await listSessions()).toEqual(sessions);
    app.kill("SIGSTOP");
    for (const each of proxy.connections) if (each.isDedicated()) each.silence();
    await runJob();
    expect(countErrors()).toBe(0);
    await proxy.close();
  });

  test("does not keep the process alive", async () => {
    const { app } = await startApp(fixture.url, 10_000);
    expect(await listSessions()).toHaveLength(1);
    app.kill("SIGHUP");
    // The pool's connection would have expired first, had the process waited for ours.
    expect(await app.waitFor("exit")).toMatchObject({ poolSize: 1 });
  });
});
