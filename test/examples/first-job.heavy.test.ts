import { test } from "vitest";
import { readPage } from "../docs/pages.js";
import { followTutorial } from "./tutorial.js";

test("the tutorial in docs/guide/getting-started.md works exactly as written", () =>
  followTutorial(readPage("docs/guide/getting-started.md")));
