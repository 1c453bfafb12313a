import { fork } from "node:child_process";
import { EventEmitter } from "node:events";
import process from "node:process";
import { setImmediate } from "node:timers/promises";
import { expect, test, vi } from "vitest";
import { superviseApp } from "../../../src/cli/dev/supervisor.js";
import { watchModule } from "../../../src/cli/loader/watch.js";

vi.mock("node:child_process", { spy: true });
vi.mock("../../../src/cli/loader/watch.js");
vi.mock("../../../src/cli/signals.js");
vi.mock("../../../src/cli/commands/studio-server.js");

test("saves during a stop share one reload, and a save after the next start gets its own", async () => {
  vi.spyOn(process.stderr, "write").mockReturnValue(true);
  const children: EventEmitter[] = [];
  vi.mocked(fork).mockImplementation(() => {
    children.push(new EventEmitter());
    return children.at(-1) as never;
  });
  await superviseApp("worker.ts", { envFiles: [], port: 0, shell: {} });
  const saveThenExit = async (saves: number): Promise<number> => {
    for (let count = 0; count < saves; count++) {
      vi.mocked(watchModule).mock.lastCall?.[2]();
      await setImmediate();
    }
    children.at(-1)?.emit("exit", 0);
    await setImmediate();
    return children.length;
  };
  expect(await saveThenExit(20)).toBe(2);
  expect(await saveThenExit(1)).toBe(3);
  expect(await saveThenExit(0)).toBe(3);
});
