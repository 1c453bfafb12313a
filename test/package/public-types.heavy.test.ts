import { expect, test, vi } from "vitest";
import { projectFolder } from "../docs/pages.js";
import { publicTypes } from "./public-types.js";

vi.setConfig({ testTimeout: 600_000 });

/** After an intended change, run `npx vitest run test/package/public-types.heavy.test.ts -u`. */
test("the public types match the snapshot", async () => {
  await expect(publicTypes(projectFolder)).toMatchFileSnapshot("./__snapshots__/public-types.txt");
});
