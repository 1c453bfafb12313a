import { join, relative } from "node:path";
import { expect, test } from "vitest";
import { installFixture } from "../support/matrix/install-fixture.js";
import { type Snippet, typeErrors } from "./compile.js";
import { codeBlocks, isPeerExample, projectFolder, readPages } from "./pages.js";

/** For each library, the imports that its example omits, and an option that the example uses. */
const PEERS: Readonly<Record<string, { readonly setup: string; readonly option: string }>> = {
  BullMQ: {
    setup: 'import { Worker } from "bullmq"; const connection = { host: "localhost" };',
    option: "concurrency",
  },
};

test("each example of another library compiles against its package, unless an option is misspelled", () => {
  // Snippets resolve their imports from their virtual folder, so place it inside the installation.
  const folder = relative(
    join(projectFolder, "test/docs/fixtures"),
    installFixture("test/docs/peers"),
  );
  const examples = readPages()
    .flatMap(codeBlocks)
    .filter(isPeerExample)
    .map(({ code }): Snippet => {
      const peer = /Before: (.*)/.exec(code)?.[1] ?? "";
      return { at: peer, folder, code: `${PEERS[peer]?.setup} ${code}` };
    });
  const misspelled = examples.map(
    ({ at, code }): Snippet => ({
      at: `misspelled ${at}`,
      folder,
      code: code.replace(`${PEERS[at]?.option}:`, "misspelled:"),
    }),
  );

  const errors = typeErrors([...examples, ...misspelled]);

  const rejected = (snippets: readonly Snippet[]): readonly Snippet[] =>
    snippets.filter(({ at }) => errors.some((error) => error.startsWith(`${at},`)));
  expect(new Set(examples.map(({ at }) => at))).toEqual(new Set(Object.keys(PEERS)));
  expect(rejected(examples), errors.join("\n")).toEqual([]);
  expect(rejected(misspelled)).toEqual(misspelled);
});
