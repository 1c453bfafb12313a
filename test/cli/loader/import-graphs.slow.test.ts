/** Compares the bundle with Node's own modules, on random graphs of imports. */

import { createRequire } from "node:module";
import { join } from "node:path";
import { setImmediate } from "node:timers/promises";
import fc from "fast-check";
import { expect, test } from "vitest";
import { loadFiles } from "./in-process.js";

const FILE_COUNT = 5;
const graphs = fc.array(
  fc.record({
    imports: fc.uniqueArray(fc.nat(FILE_COUNT - 1), { minLength: 1, maxLength: 2 }),
    /** Each test gives this file a peculiarity. */
    isMarked: fc.boolean(),
  }),
  { minLength: FILE_COUNT, maxLength: FILE_COUNT },
);
type Graph = typeof graphs extends fc.Arbitrary<infer T> ? T : never;
const RUNS = { numRuns: 30, endOnFailure: true };

/** Loads the files 0.mjs, 1.mjs and so on. Each `run` returns their order. */
async function loadGraph(graph: Graph, isLazy: boolean, mark: (imports: number[]) => string) {
  const files = graph.map(({ imports, isMarked }, id) => {
    const others = imports.filter((other) => other !== id);
    const source = `import { order } from "./order.mjs";
      ${others.map((other) => `import { value as value${other} } from "./${other}.mjs";`).join("")}
      ${isMarked ? mark(others) : ""}
      export const value = order.push(${id});`;
    return [`${id}.mjs`, source];
  });
  const { folder, exports, warnings } = await loadFiles({
    ...Object.fromEntries(files),
    ...Object.fromEntries(graph.map((_, id) => [`node_modules/lib/${id}.mjs`, PACKAGE])),
    "order.mjs": "export const order = [];",
    "main.ts": `export * from "./main.mjs";`,
    "main.mjs": `import { order } from "./order.mjs"; ${isLazy ? "" : `import "./0.mjs";`}
      export async function run() { ${isLazy ? `await import("./0.mjs");` : ""} return order; }`,
  });
  return {
    warnings: warnings.join(""),
    runBundle: exports["run"] as () => Promise<number[]>,
    // Vitest would run an import() by itself.
    runFiles: async () => createRequire(import.meta.url)(join(folder, "main.mjs")).run(),
  };
}

const PACKAGE = "export const call = () => 1;";

test("files run in Node's order, wherever packages and variables come between them", async () => {
  const property = fc.asyncProperty(graphs, fc.boolean(), async (graph, isLazy) => {
    const usePackage = ([id = 0]: number[]) =>
      `import { call } from "lib/${id}.mjs"; const env = {}; env.NAME = call();`;
    const { runBundle, runFiles, warnings } = await loadGraph(graph, isLazy, usePackage);
    expect([await runBundle(), warnings]).toEqual([await runFiles(), ""]);
  });
  await fc.assert(property, RUNS);
});

test("an early read throws exactly where Node does", async () => {
  const outcomes = new Set<boolean>();
  const property = fc.asyncProperty(graphs, fc.boolean(), async (graph, isLazy) => {
    const read = (ids: number[]) =>
      `try { order.push(${ids.map((id) => `value${id}`).join()}); } catch (error) { order.push(error.name); }`;
    const { runBundle, runFiles } = await loadGraph(graph, isLazy, read);
    const expected = await runFiles();
    outcomes.add(expected.includes("ReferenceError"));
    expect(await runBundle()).toEqual(expected);
  });
  await fc.assert(property, RUNS);
  expect(outcomes.size).toBe(2);
});

test("a lazy cycle with top-level await warns exactly where the bundle hangs", async () => {
  const outcomes = new Set<boolean>();
  const property = fc.asyncProperty(graphs, async (graph) => {
    const { runBundle, warnings } = await loadGraph(graph, true, () => "await null;");
    // These files wait for nothing but promises, so they finish within one turn, or never.
    const hangs = await Promise.race([runBundle().then(() => false), setImmediate(true)]);
    outcomes.add(hangs);
    expect(/\d\.mjs .* never finishes.*--no-bundle/.test(warnings)).toBe(hangs);
  });
  await fc.assert(property, RUNS);
  expect(outcomes.size).toBe(2);
});
