/**
 * Generates llms.txt and the skill for coding assistants.
 *
 *     npm run docs:llms
 */
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { projectFolder } from "../../test/docs/pages.js";
import { buildLlmsTxt } from "./llms-txt.js";
import { buildSkill, SKILL_PATH } from "./skill.js";

mkdirSync(join(projectFolder, dirname(SKILL_PATH)), { recursive: true });
writeFileSync(join(projectFolder, SKILL_PATH), buildSkill());
writeFileSync(join(projectFolder, "llms.txt"), buildLlmsTxt());
