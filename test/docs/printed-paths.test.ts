import { expect, test } from "vitest";
import { brokenLinks } from "./broken-links.js";
import { isShipped } from "./pages.js";

/**
 * The places in the manual that released errors and warnings name. They live on in logs and in
 * installed packages, so never remove one. links.slow.test.ts checks those of today's source.
 */
const PRINTED_PATHS = [
  "docs/citus.md",
  "docs/frameworks.md",
  "docs/guide/frameworks.md",
  "docs/guide/serverless.md",
  "docs/guide/tenants.md#enqueue-under-a-tenants-role",
  "docs/guide/tenants.md#erase-a-tenant-from-a-job",
  "docs/reference/citus.md",
  "docs/row-level-security.md",
  "docs/serverless.md",
  "docs/tenants.md#enqueue-under-a-tenants-role",
  "docs/tenants.md#erase-a-tenant-from-a-job",
];

test.each(PRINTED_PATHS)("%s, which a release prints, is still in the package", (target) => {
  const [path = ""] = target.split("#");
  expect(brokenLinks({ path: "README.md", text: `[link](${target})` })).toEqual([]);
  expect(isShipped(path)).toBe(true);
});
