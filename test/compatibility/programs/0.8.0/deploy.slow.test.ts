import { spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, rmSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { join, resolve } from "node:path";
import process from "node:process";
import { afterAll, expect, onTestFinished, test } from "vitest";
import { getCliPath } from "../../../cli/command-line.js";
import { startCli } from "../../../cli/studio-process.js";
import { createAppFolder, writeAppFiles } from "../../../support/app-folder.js";
import { openFixture } from "../../../support/fixture.js";
import { queue } from "./app.js";

const fixture = await openFixture();
const folder = createAppFolder(["drizzle-orm", "zod", "croner", "pg", "esbuild", "@vercel/nft"]);
afterAll(async () => {
  rmSync(folder, { recursive: true });
  await fixture.close();
});

const installed = resolve(await getCliPath(), "../../..");
for (const name of ["package.json", "dist"])
  cpSync(join(installed, name), join(folder, "node_modules/drizzle-queue", name), {
    recursive: true,
  });

writeAppFiles(folder, {
  "templates/welcome.txt": "Welcome",
  "src/setup.ts": `globalThis.sender = "Ada" as string;`,
  "src/worker.ts": `import { readFileSync } from "node:fs";
    import { drizzle } from "drizzle-orm/node-postgres";
    import { createQueue, defineJob } from "drizzle-queue";
    import { createWorker } from "drizzle-queue/worker";
    import { z } from "zod";
    export const worker = createWorker({
      queue: createQueue({ jobs: { mail: defineJob({ payload: z.string(), result: z.string() }) } }),
      db: drizzle(process.env.DATABASE_URL!),
      handlers: { mail: ({ payload }) => readFileSync(payload, "utf8") + " from " + globalThis.sender },
    });`,
});

async function findFreePort(): Promise<number> {
  await using server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  return (server.address() as AddressInfo).port;
}

test("a built worker runs without the app's files, and serves its probes", {
  timeout: 120_000,
}, async () => {
  const line = "build src/worker.ts --out image --include templates --import src/setup.ts";
  const build = await startCli(folder, line.split(" "));
  expect(await build.exited, build.output()).toBe(0);
  for (const name of ["src", "templates", "node_modules"])
    rmSync(join(folder, name), { recursive: true });

  await queue.enqueueNow(fixture.db, "mail", "templates/welcome.txt");
  const address = `127.0.0.1:${await findFreePort()}`;
  const worker = spawn(process.execPath, ["image/worker.mjs", "--health", address], {
    cwd: folder,
    env: { ...process.env, DATABASE_URL: fixture.url },
    stdio: ["ignore", "ignore", "inherit"],
  });
  const exited = once(worker, "exit");
  onTestFinished(async () => {
    worker.kill("SIGKILL");
    await exited;
  });
  await expect
    .poll(() => fixture.rows("select result from queue_jobs"), { timeout: 60_000 })
    .toEqual([{ result: "Welcome from Ada" }]);
  for (const path of ["alive", "ready"])
    expect((await fetch(`http://${address}/${path}`)).status).toBe(200);
});
