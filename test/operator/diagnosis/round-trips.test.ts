/** The views of the diagnosis stay quick on a distant database, also while much is wrong. */
import pg from "pg";
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { connectToQueue } from "../../../src/cli/database/connect.js";
import { isBehindPooler } from "../../../src/operator/doctor/run-checks.js";
import { EVERY_KIND_SQL } from "../../admin/alarms/every-kind.js";
import { admin, queue } from "../../admin/alarms/scene.js";
import { runInProcess } from "../../cli/in-process.js";
import { browse } from "../../dashboard/fixture.js";
import { openFixture } from "../../support/fixture.js";
import { runStatements } from "../../support/roles.js";

const fixture = await openFixture();
beforeAll(() => runStatements(fixture.db, ...[EVERY_KIND_SQL].flat()));
afterAll(() => fixture.close());

const runDoctor = async () => (await runInProcess(["doctor"], fixture.url)).output;
const listProblems = async () => JSON.stringify(await admin.listProblems(fixture.db));

test.each([
  ["doctor", runDoctor, 15],
  ["the overview", async () => (await browse(fixture).get()).text, 8],
  ["listProblems", listProblems, 8],
])("%s sends few statements", async (_, read, most) => {
  const query = vi.spyOn(pg.Client.prototype, "query");
  try {
    expect(await read()).toContain("have all failed");
    expect(query.mock.calls.length).toBeGreaterThan(0);
    expect(query.mock.calls.length).toBeLessThanOrEqual(most);
  } finally {
    query.mockRestore();
  }
});

test("doctor sees from the login that a connection is direct", async () => {
  const connection = await connectToQueue(fixture.url, queue.tables);
  onTestFinished(() => connection.close());
  const openOther = vi.fn<() => ReturnType<typeof connectToQueue>>(() =>
    connectToQueue(fixture.url, queue.tables),
  );
  expect(await isBehindPooler(connection, openOther)).toBe(false);
  expect(openOther).not.toHaveBeenCalled();
  // A pooler makes up the id. Two clients that get the same backend then prove it.
  const readLogin = async () => ({ ...(await connection.readLogin()), pid: 1 });
  expect(await isBehindPooler({ ...connection, readLogin }, async () => connection)).toBe(true);
});
