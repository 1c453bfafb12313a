import type * as Path from "node:path";
import { expect, test, vi } from "vitest";
import { formatArgument } from "../../../src/cli/build/paths.js";
import { formatReport } from "../../../src/cli/build/report.js";

vi.mock("node:path", async (original) => ({ ...(await original<typeof Path>()).win32 }));

test("a Windows path in a suggested command needs no quotes", () => {
  expect(formatArgument("public\\locales")).toBe("public/locales");
});

test.each(["\\", "/"])("on Windows, the report groups paths with %s and prints slashes", (sep) => {
  const report = {
    bytes: 2e6,
    appFolder: `out${sep}web`,
    inlined: [`src${sep}en.json`],
    copied: Array.from({ length: 9 }, (_, n) => ["public", "uploads", n, "a.png"].join(sep)),
    withheld: [`secrets${sep}db`],
    warnings: [],
  };
  expect(formatReport("out", report).match(/\S*[\\/]\S*/g)).toEqual([
    "src/en.json",
    "public/uploads/",
    "out/web.",
    "secrets/db",
    "out/worker.mjs",
  ]);
});
