import { execFile } from "node:child_process";
import { appendFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { promisify } from "node:util";
import { beforeAll, describe, expect, test } from "vitest";
import {
  CLI,
  createLoggingApp,
  DONE,
  HAS_FULL_DISK,
  RELEASED,
  RUNNERS,
  waitForExit,
} from "./lost-log.js";

const app = await createLoggingApp();

describe.runIf(HAS_FULL_DISK)("a lost log", () => {
  beforeAll(async () => {
    await promisify(execFile)(process.execPath, [CLI, "build", "worker.js"], { cwd: app.folder });
  });

  describe.each(["worker", "dev", "a built worker", "runUntilSignal"] as const)("%s", (runner) => {
    describe.each(["a closed pipe", "a full disk"] as const)("with %s", (loss) => {
      test.each(["stdout", "stderr", "both"] as const)(
        "as %s, runs jobs until SIGTERM",
        async (streams) => {
          expect(await app.runTwoJobs(runner, streams, loss)).toEqual({
            exit: 0,
            jobs: [DONE, runner === "dev" ? RELEASED : DONE],
          });
        },
      );
    });
  });

  test.each(["worker", "dev", "a built worker"] as const)(
    "%s runs jobs and exits although nobody reads its pipe",
    async (runner) => {
      expect(await app.runTwoJobs(runner, "both", "an unread pipe")).toEqual({
        exit: 0,
        jobs: [DONE, runner === "dev" ? RELEASED : DONE],
      });
    },
  );

  test("runUntilSignal finishes its job and resolves although nobody reads its pipe", async () => {
    await app.enqueue("wait");
    const child = app.start(RUNNERS.runUntilSignal, "both", "an unread pipe");
    await app.waitForNote("waiting");
    child.kill("SIGTERM");
    await app.waitForNote("cleaned up");
    expect(await app.jobs()).toEqual([DONE]);
  });

  test.each(["a closed pipe", "an unread pipe"] as const)("dev reloads with %s", async (loss) => {
    await app.enqueue("wait");
    const child = app.start(RUNNERS.dev, "both", loss);
    await app.waitForNote("waiting");
    appendFileSync(join(app.folder, "worker.js"), "\n// Saved.");
    await app.waitForNote("waiting\nwaiting");
    child.kill("SIGTERM");
    expect(await waitForExit(child)).toBe(0);
    expect(await app.jobs()).toEqual([RELEASED]);
  });

  describe.each(["worker", "runUntilSignal"] as const)("%s", (runner) => {
    test("finishes its job after a real crash, and exits with 1", async () => {
      await app.enqueue("crash");
      expect(await waitForExit(app.start(RUNNERS[runner], "both", "a closed pipe"))).toBe(1);
      expect(await app.jobs()).toEqual([DONE]);
    });

    test("still calls the app's error listeners", async () => {
      await app.enqueue("wait");
      const child = app.start(RUNNERS[runner], "both", "a full disk", { LISTENS: "1" });
      await app.waitForNote("waiting");
      child.kill("SIGINT");
      expect(await waitForExit(child)).toBe(0);
      expect(app.notes()).toContain("stdout ENOSPC");
      expect(app.notes()).toContain("stderr ENOSPC");
    });
  });

  test("worker says once that stdout is on a full disk", async () => {
    await app.runTwoJobs("worker", "stdout", "a full disk");
    expect(app.notes().match(/Could not write the output: ENOSPC/g)).toHaveLength(1);
  });

  describe.each(["jobs", "worker --help"])("the one-shot command %s", (command) => {
    const args = [CLI, ...command.split(" ")];

    test("ends quietly if its reader has gone", async () => {
      expect(await waitForExit(app.start(args, "stdout", "a closed pipe"))).toBe(0);
      expect(app.notes()).not.toContain("EPIPE");
    });

    test("fails on a full disk", async () => {
      expect(await waitForExit(app.start(args, "stdout", "a full disk"))).toBe(2);
      expect(app.notes()).toContain("Could not write the output: ENOSPC");
    });
  });
});
