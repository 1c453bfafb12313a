import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { bundleApp } from "../../../src/cli/build/bundle-app.js";
import { describeLostMetadata } from "../../../src/cli/build/decorator-warning.js";
import { writeAppFiles } from "../../support/app-folder.js";

const service = (parameters: string, from = "@nestjs/common") => `
  import { Inject, Injectable } from "${from}";
  @Injectable() export class Mailer { constructor(${parameters}) {} }`;

const COMPILED = `
  const common_1 = require("@nestjs/common");
  let Mailer = class Mailer { constructor(config) {} };
  exports.Mailer = __decorate([common_1.Injectable(), __metadata("design:paramtypes", [Config])], Mailer);`;

test.each([
  ["injection by type", 1, service("private config: Config")],
  ["injection by token and by type", 1, service('@Inject("db") db: Db, config: Config')],
  ["injection by token", 0, service('@Inject("db") db: Db, @Inject("x") x: Map<Db, Db>')],
  ["no injection", 0, service("")],
  ["another library's decorators", 0, service("config: Config", "other")],
  ["the output of tsc", 0, COMPILED],
])("a class with %s gets %i warnings about NestJS", async (_, count, code) => {
  const root = mkdtempSync(join(tmpdir(), "build-"));
  onTestFinished(() => rmSync(root, { recursive: true }));
  const decorators = "exports.Inject = exports.Injectable = () => () => {};";
  writeAppFiles(root, {
    "tsconfig.json": '{ "compilerOptions": { "experimentalDecorators": true } }',
    "node_modules/@nestjs/common/index.js": decorators,
    "node_modules/other/index.js": decorators,
    "mailer.ts": code,
  });

  const { sources } = await bundleApp(join(root, "mailer.ts"), "app.mjs", () => false);

  expect(describeLostMetadata(sources)).toEqual(
    Array.from({ length: count }, () => expect.stringMatching(/mailer\.ts.*nest build/)),
  );
});
