import { createRequire } from "node:module";
import { join } from "node:path";
import { describe, expect, test } from "vitest";
import { loadFiles } from "./in-process.js";

const TIMES = [
  ["at startup", (file: string) => `export * from "${file}";`],
  ["in a lazy import", (file: string) => `export const { results } = await import("${file}");`],
] as const;

/** What the first file of a cycle declares, and what the second evaluates before that has run. */
const READS: readonly (readonly [declaration: string, read: string])[] = [
  ["export const rate = 2;", "rate * 10"],
  ["export let rate = 2;", "rate * 10"],
  ["export let rate; rate = 2;", "rate * 10"],
  ["export let rate;", "rate"],
  ["export const rate = undefined;", "rate"],
  ["export var rate = 2;", "rate * 10"],
  ["export const { a: [rate = 1] } = { a: [2] };", "rate"],
  ["const own = 2; export { own as rate };", "rate"],
  ["export class rate { static a = new rate(); }", "new rate().constructor.name"],
  ["export class rate {}", "typeof class extends rate {}"],
  ["export function rate() { return this; }", "rate()"],
  ["export const rate = function () { return this; };", "rate()"],
  ["const own = 2; export function rate() { return own; }", "rate()"],
  ["let count = 0; export function rate() { return count++; }", "rate()"],
  ["let cache; export function rate() { return (cache ??= 2); }", "rate()"],
  ["let a = 0, b; export function rate() { for (b of [a]) ({ a = b } = {}); return a; }", "rate()"],
  ["export const rate = 2;", "typeof rate"],
  ["export const rate = 2;", "({ rate })"],
  ["export const rate = 2;", "all.rate"],
  ["export const rate = 2;", 'all[["rate"].join()]'],
  ["export const rate = 2;", "process.pid === 0 ? rate : 1"],
  ["export const rate = 2;", "[1].map((rate) => ({ rate }))"],
  ["export const rate = 2;", "typeof (() => rate)"],
  ["export const rate = 2;", "class { static a = rate; }.a"],
  ["export const rate = 2;", "typeof class { a = rate; }"],
  ["export const rate = 2; export default 3;", "all.default"],
  ["export const rate = 2; export default class {}", "typeof all.default"],
  ["export const rate = 2; export default function () {}", "typeof all.default"],
];

describe.each(TIMES)("%s", (_, importFile) => {
  test("each read in a cycle gives Node's result, before and after its variable is set", async () => {
    const cycles = READS.flatMap(([declaration, read], id) => [
      [`${id}/a.mjs`, `import "./b.mjs"; ${declaration}`],
      [
        `${id}/b.mjs`,
        `import { rate } from "./a.mjs"; import * as all from "./a.mjs";
        export function read() { try { return ${read}; } catch (error) { return error.name; } }
        export const early = read();`,
      ],
    ]);
    const { folder, exports, warnings } = await loadFiles({
      ...Object.fromEntries(cycles),
      "all.mjs": `${READS.map((_, id) => `import "./${id}/a.mjs"; import * as b${id} from "./${id}/b.mjs";`).join("")}
        export const results = { ${READS.map((row, id) => `${JSON.stringify(row.join(" "))}: [b${id}.early, b${id}.read()]`).join()} };`,
      "main.ts": importFile("./all.mjs"),
      // Vitest would run an import() by itself.
      "node.cjs": `module.exports = import("./all.mjs");`,
    });
    const { results } = await createRequire(import.meta.url)(join(folder, "node.cjs"));
    expect(results["export const rate = 2; rate * 10"]).toEqual(["ReferenceError", 20]);
    expect(exports["results"]).toEqual(results);
    expect(warnings).toEqual([]);
  });

  test("the error names the constant, its file and the remedy", async () => {
    const loading = loadFiles({
      "main.ts": `${importFile("./prices")} import "./other";`,
      "other.ts": "export const rate = 1; globalThis.String(rate);",
      "prices.ts": `export * from "./totals"; export const rate: number = 2;`,
      "totals.ts": `import { rate } from "./prices"; export const results = rate * 10;`,
    });
    await expect(loading).rejects.toThrow(
      /Cannot access 'rate' before initialization\. \S*prices\.ts .*outside the cycle/,
    );
  });

  test("cycles through TypeScript's own declarations load", async () => {
    const { exports, warnings } = await loadFiles({
      "tsconfig.json": `{ "compilerOptions": { "experimentalDecorators": true } }`,
      "main.ts": importFile("./plans"),
      "plans.tsx": `import { early, late } from "./prices";
        export enum Plan { Free = "free" }
        export const enum Seats { One = 1 }
        export namespace Limits { export const jobs = 3; }
        declare const absent: number;
        @((target: unknown) => target) export class Account { static own = new Account(); }
        export const results = [...early, ...late(), typeof absent];`,
      "prices.ts": `import { Account, Limits, Plan, Seats } from "./plans";
        export const early = [Plan.Free, Seats.One, typeof Plan, typeof Limits];
        export const late = () => [Limits.jobs, Account.own instanceof Account];`,
    });
    expect([exports["results"], warnings]).toEqual([
      ["free", 1, "undefined", "undefined", 3, true, "undefined"],
      [],
    ]);
  });

  test.each([
    ["CommonJS exports", "let a; const b = 1; module.exports = { results: [a, b] };"],
    ["eval", `let a; const b = 1; export const results = [a, eval("1") * b];`],
    [
      "standard decorators",
      `const keep = () => {}; @keep class A { @keep static #b = 1; static b = A.#b; }
      export const results = [undefined, A.b];`,
    ],
  ])("a file in a cycle loads although it has %s", async (_, source) => {
    const { exports } = await loadFiles({
      "main.ts": importFile("./entry"),
      "package.json": "{}",
      "entry.ts": `export { results } from "./a";`,
      "a.ts": `import "./b"; ${source}`,
      "b.ts": `import "./a"; export const b = 2;`,
    });
    expect(exports["results"]).toEqual([undefined, 1]);
  });

  test("a proxy in a cycle is not touched by being read", async () => {
    const { exports } = await loadFiles({
      "main.ts": importFile("./db"),
      "db.ts": `import { read } from "./users";
        export const db = new Proxy({}, new Proxy({}, { get() { throw new Error("Not connected"); } }));
        export const results = typeof read();`,
      "users.ts": `import { db } from "./db"; export const read = () => db;`,
    });
    expect(exports["results"]).toBe("object");
  });
});
