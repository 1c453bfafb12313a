/** A worker's own connections use the installed postgres.js, which is version 4 in other tests. */
import { Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { expect, onTestFinished, test, vi } from "vitest";
import { NEVER_MS } from "../../support/timing.js";
import { createDriverApps, describeOn } from "./driver-apps.js";

const { openApp } = await createDriverApps();

describeOn(/^postgres\.js 3/, (stack) => {
  test("a lost connection does not reconnect for a queued statement", async () => {
    const { driver, proxy } = await openApp(stack);
    vi.doMock("postgres", () => import("postgres-3"));
    onTestFinished(() => vi.doUnmock("postgres"));
    const options = { applicationName: "worker", timeoutMs: NEVER_MS, onLost: () => undefined };
    const connection = await driver.connect(options);
    onTestFinished(() => connection.destroy());
    const connectSocket = vi.spyOn(Socket.prototype, "connect");
    onTestFinished(() => connectSocket.mockRestore());
    const statement = { name: "test", text: "select pg_sleep($1)", values: [1] };

    const results = Promise.allSettled([1, 2].map(() => connection.query(statement, false)));
    proxy.cut();

    expect(await results).toMatchObject([{ status: "rejected" }, { status: "rejected" }]);
    // Outlasts the driver's first delay before reconnecting. A query would not do, since the spy
    // would also see its pool connect.
    await sleep(100);
    expect(connectSocket).not.toHaveBeenCalled();
  });
});
