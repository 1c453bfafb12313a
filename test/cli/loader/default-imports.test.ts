import { expect, test } from "vitest";
import { loadFiles } from "./in-process.js";

const COMPILED = `Object.defineProperty(exports, "__esModule", { value: true }); exports.Client = "client";`;
const PACKAGES = {
  "node_modules/mail/package.json": "{}",
  "node_modules/mail/index.js": COMPILED,
  "node_modules/mail/büro.js": COMPILED,
  "node_modules/mail/frozen.js": `${COMPILED} Object.freeze(exports);`,
  "node_modules/mail/default.js": `${COMPILED} exports.default = "own";`,
  "node_modules/mail/null.js": `${COMPILED} exports.default = null;`,
  "node_modules/modern/package.json": `{ "type": "module" }`,
  "node_modules/modern/index.js": "export {};",
};
const STATIC = `export { found } from "./send";`;
const LAZY = `export const { found } = await import("./send");`;

test.each([
  ["a file of a CommonJS app", "commonjs", STATIC, ""],
  ["a file of an ES app", "module", STATIC, ""],
  ["a lazy file", "module", LAZY, `import "modern";`],
  ["a required file", "commonjs", `export const { found } = require("./send");`, ""],
  [
    "a file that sets a variable",
    "module",
    `${STATIC} import "modern";`,
    `if (!mail) process.env.NO_MAIL = "1";`,
  ],
])(
  "in %s, a default import gives the exports of a package without one",
  async (_, type, main, rest) => {
    const { exports } = await loadFiles({
      ...PACKAGES,
      "package.json": JSON.stringify({ type }),
      "main.ts": main,
      "barrel.ts": `export { default } from "mail";`,
      "send.ts": `import mail, { Client } from "mail";
      import { default as renamed } from "mail";
      import forwarded from "./barrel";
      import accented from "mail/büro.js";
      import frozen from "mail/frozen.js";
      ${rest}
      export const found = [{ Client }, mail, renamed, forwarded, accented, frozen];`,
    });
    expect(exports["found"]).toEqual(Array.from({ length: 6 }, () => ({ Client: "client" })));
  },
);

test("a default import changes neither other imports nor an existing default", async () => {
  const { exports } = await loadFiles({
    ...PACKAGES,
    "package.json": "{}",
    "main.ts": `import mail from "mail";
      import * as all from "mail";
      import own from "mail/default.js";
      import empty from "mail/null.js";
      export const defaults = [mail === require("mail"), own, empty];
      export const clients = [all, require("mail"), await import("mail")].map((mod) => mod.default ?? mod.Client);`,
  });
  expect(exports["defaults"]).toEqual([true, "own", null]);
  expect(exports["clients"]).toEqual(["client", "client", "client"]);
});
