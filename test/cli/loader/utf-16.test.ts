import { expect, test } from "vitest";
import { loadFiles } from "./in-process.js";

const PATHS = '{ "compilerOptions": { "paths": { "@/*": ["./*"] } } }';
const utf16 = (text: string): Buffer => Buffer.from(`\uFEFF${text}`, "utf16le");
const APP = { "main.ts": 'export * from "@/x";', "x.ts": "export const x = 1;" };
const REFERENCED = {
  "tsconfig.json": '{ "files": [], "references": [{ "path": "./tsconfig.app.json" }] }',
  "tsconfig.app.json": utf16(PATHS),
};

test.each([
  ["tsconfig.json", { "tsconfig.json": utf16(PATHS) }],
  ["tsconfig.json", { "tsconfig.json": utf16(PATHS).swap16() }],
  ["tsconfig.json", { "tsconfig.json": Buffer.from(PATHS, "utf16le") }],
  ["jsconfig.json", { "jsconfig.json": utf16(PATHS) }],
  ["base.json", { "tsconfig.json": '{ "extends": ["./base"] }', "base.json": utf16(PATHS) }],
  [
    "shared.json",
    {
      "tsconfig.json": '{ "extends": "config/shared.json" }',
      "node_modules/config/shared.json": utf16(PATHS),
    },
  ],
  ["main.ts", { "main.ts": utf16("export {};") }],
  ["main.ts", { "main.ts": utf16("\r\nexport {};") }],
  ["x.ts", { "main.ts": 'import "./x";', "x.ts": Buffer.from("// x\r\nexport {};", "utf16le") }],
])("names %s if it is in UTF-16 (%#)", async (file, files) => {
  const message = await loadFiles({ ...APP, ...files }).then(String, String);
  expect(message.match(/[\w.]+ is in UTF-16.*/gs)).toEqual([
    `${file} is in UTF-16, which cannot be loaded. Save it as UTF-8.`,
  ]);
  expect(message).not.toContain("\0");
});

test.each([
  ["a referenced config", REFERENCED],
  [
    "the base of a referenced config",
    { ...REFERENCED, "tsconfig.app.json": '{ "extends": "./base" }', "base.json": utf16(PATHS) },
  ],
])("the error for an alias mentions UTF-16, which %s may be in", async (_, files) => {
  await expect(loadFiles({ ...APP, ...files })).rejects.toThrow(
    /Could not resolve "@\/x"[^]*tsconfig files are in UTF-8, and not in UTF-16/,
  );
});

test("loads an app that does not need its config in UTF-16, and warns of a lazy import", async () => {
  const main = 'export * from "./x"; export const load = () => import("@/x");';
  const { exports, warnings } = await loadFiles({ ...APP, ...REFERENCED, "main.ts": main });
  expect(exports["x"]).toBe(1);
  expect(warnings).toEqual([expect.stringContaining('Importing "@/x" will fail')]);
});

test("does not blame a config in UTF-16 for a syntax error", async () => {
  const message = await loadFiles({ ...REFERENCED, "main.ts": "const = ;" }).then(String, String);
  expect(message).toContain("Expected identifier");
  expect(message).not.toContain("UTF-16");
});
