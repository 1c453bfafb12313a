import { createQueue } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import type { Finding } from "../../src/admin-shared/finding.js";
import { type Fixture, openFixture } from "../support/fixture.js";
import { runDoctor } from "./doctor.js";
import { readIncidents } from "./overview.js";
import { queue, RUNNERS, SECRET } from "./scene.js";
import { SITUATIONS } from "./situations.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const withoutSeconds = (text: string): string => text.replaceAll(/ \d+ s\b/g, "");

describe.each(RUNNERS)("with a %s", (runner) => {
  for (const { title, problems: expected, arrange, ...route } of SITUATIONS)
    test(`${expected.length > 0 ? "alerts" : "stays quiet"}: ${title}`, async () => {
      await arrange(fixture, runner);

      const admin = createAdmin({ queue: route.queue ?? queue });
      const problems = await admin.listProblems(fixture.db, route.options);

      const text = expect.stringMatching(route.says ?? /\. [A-Z]/);
      expect(problems).toEqual(expected.map((each) => ({ ...each, text })));
      expect(JSON.stringify(problems)).not.toContain(SECRET);
      const incidents = await readIncidents(fixture.db, route.options, route.queue);
      expect(incidents.filter(({ isProblem }) => isProblem)).toHaveLength(expected.length);
      // Like `doctor`, this admin has neither the app's definitions nor the route's options.
      const byDefault = await createAdmin({ queue: createQueue({ jobs: {} }) }).listProblems(
        fixture.db,
      );
      const findings = await runDoctor(fixture);
      const printed = findings.filter(
        ({ check, fact }) => check === "problems" || /have all failed|keep dying/.test(fact),
      );
      // A problem that another check also found shares that check's remedy.
      const shared = (finding: Finding): boolean =>
        findings.some((other) => other !== finding && other.remedy === finding.remedy);
      const starts = printed.map((each) => `${each.fact} ${shared(each) ? "" : each.remedy}`);
      expect(byDefault.map((each) => withoutSeconds(each.text))).toEqual(
        [...new Set(starts)].map((start) => expect.stringContaining(withoutSeconds(start))),
      );
      expect(
        printed.filter(({ check, level }) => check === "problems" && level !== "hint"),
      ).toEqual([]);
    });
});
