import { spawn } from "node:child_process";
import { once } from "node:events";
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  realpathSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { afterAll, expect, onTestFinished, test } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { installWorkspace, linkTool, SECRET } from "./workspace.js";

const fixture = await openFixture();
afterAll(() => fixture.close());

/** Runs Node, and stops it during the job. The output ends with the exit code. */
async function run(cwd: string, args: readonly string[], env = {}): Promise<string> {
  const child = spawn(process.execPath, args, { cwd, env });
  onTestFinished(() => void child.kill("SIGKILL"));
  let output = "";
  for (const stream of [child.stdout, child.stderr])
    stream.on("data", (chunk: Buffer) => {
      output += chunk.toString();
      if (/Job saw|failed/.test(output) && !child.killed) child.kill("SIGTERM");
    });
  const [code] = await once(child, "close");
  return `${output}exit ${code}`;
}

test.each(["npm", "pnpm"])(
  "a folder built in a workspace of %s runs alone, and holds no secret",
  async (manager) => {
    const folder = realpathSync(mkdtempSync(join(tmpdir(), "build-")));
    onTestFinished(() => rmSync(folder, { recursive: true }));
    const app = await installWorkspace(join(folder, "machine"), manager);
    const cli = join(
      app,
      manager === "npm" ? ".." : ".",
      "node_modules/drizzle-queue/dist/cli/main.js",
    );
    const build = (...args: string[]): Promise<string> =>
      run(app, [cli, "build", ...args], { NEXT_PUBLIC_SHELL: "shell" });
    expect(await build()).toMatch(new RegExp(`Run: ${manager} \\w+ -D @vercel/nft\nexit 2`));
    linkTool(join(folder, "machine"), "@vercel");

    mkdirSync(join(app, "scratch"));
    const report = await build(
      "--include",
      "templates",
      "--include",
      "scratch",
      "--import",
      "src/preload.ts",
    );
    expect(report).toContain("in the bundle:\n  src/messages/en.json (1 kB)\nCopied");
    expect(report).toContain(
      "file):\n  ../db/data/query.sql (1 kB)\n  src/ (2 files, 1 kB)\n  templates/ (2 files, 1 kB)\nLeft out",
    );
    expect(report).toContain("  src/messages/project-1a2b.json\n");
    expect(report.match(/Warning: .*/g)).toEqual([
      expect.stringMatching(/import\(path\).*--include/),
      expect.stringMatching(/\.local file.* in VITE_LOCAL\./),
      expect.stringMatching(/reads .* src\/worker.ts.*--include/),
      expect.stringMatching(/src\/worker.ts names .*--include public\/locales$/),
      expect.stringMatching(/is imported.*--include src\/account.json$/),
      expect.stringMatching(/is imported.*--include src\/messages\/project-1a2b.json$/),
    ]);
    expect(report).toMatch(/MB\). Start it with: node .worker\/worker.mjs\n(Warning: .*\n)+exit 0/);
    expect(report).not.toContain("App loaded");
    expect(await build("src/broken.ts")).toMatch(/could not be built.*exit 2/s);

    const image = join(folder, "an image");
    renameSync(join(app, ".worker"), image);
    rmSync(join(folder, "machine"), { recursive: true });
    const files = readdirSync(image, { recursive: true, withFileTypes: true })
      .filter((entry) => entry.isFile())
      .map(({ parentPath, name }) => join(parentPath, name));
    expect(
      files.filter((path) => readFileSync(path, "utf8").toLowerCase().includes(SECRET)),
    ).toEqual([]);
    expect(files).toContainEqual(expect.stringContaining("pino-sink/index.js"));

    writeFileSync(join(folder, "variables"), `DATABASE_URL=${fixture.url}\nMAIL_TOKEN=token`);
    const start = ["an image/worker.mjs", "--env", "variables"];
    expect(await run(folder, start)).toMatch(/Set ONLY_LATER for.*exit 2/s);
    expect(readdirSync(join(image, "web/scratch"))).toEqual([]);
    expect(await run(folder, start, { ONLY_LATER: "later" })).toMatch(
      /left out src\/account.json as a secret.*--include src\/account.json.*MODULE_NOT_FOUND.*exit 2/s,
    );
    writeFileSync(join(image, "web/src/account.json"), `{ "type": "mounted" }`);
    const output = await run(folder, start, { ONLY_LATER: "later" });
    expect(output).toContain("Public shell file");
    expect(output).toMatch(/App loaded preloaded Error:? ?\n.*web\/src\/worker\.ts:1:/);
    expect(output).toContain("Job saw computed beside included thread mounted token later");
    expect(output).toMatch(/Job finished.*Worker stopped.*exit 0/s);

    // Each of these is loaded earlier than the one before it.
    for (const name of ["env-reader", "croner", "drizzle-orm", "drizzle-queue"]) {
      for (const path of files.filter((each) => each.includes(`node_modules/${name}/`)))
        rmSync(path, { force: true });
      const failure = await run(folder, start, { ONLY_LATER: "later" });
      expect(failure).toMatch(/Cannot find.*--include.*exit 2/s);
      expect(failure).not.toContain("Could not connect");
    }
  },
);
