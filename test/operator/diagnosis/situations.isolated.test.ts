import { createQueue } from "drizzle-queue";
import { createAdmin, type Problem } from "drizzle-queue/admin";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import type { Finding } from "../../../src/operator/doctor/finding.js";
import { queue, RUNNERS, SECRET } from "../../admin/alarms/scene.js";
import { type Fixture, openFixture } from "../../support/fixture.js";
import { runDoctor } from "./doctor.js";
import { readIncidents } from "./overview.js";
import { SITUATIONS } from "./situations.js";

let fixture: Fixture;
beforeAll(async () => {
  fixture = await openFixture();
});
beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

/** The checks of `doctor` that report a kind of problem in their own words. */
const COVERING_CHECKS: Readonly<Record<Problem["kind"], readonly Finding["check"][]>> = {
  late: ["workers", "lost_jobs", "backlog", "holds", "paused_queues", "payloads"],
  paused: ["paused_queues"],
  blocked: ["held_keys"],
  schedule: ["schedules"],
  failing: ["failures", "lost_jobs"],
};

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
      const isWordedAs = ({ text }: Problem, { fact, remedy }: Finding): boolean =>
        withoutSeconds(text).startsWith(withoutSeconds(fact)) && text.endsWith(remedy.slice(1));
      const reports = (problem: Problem, finding: Finding): boolean =>
        isWordedAs(problem, finding) || COVERING_CHECKS[problem.kind].includes(finding.check);
      expect(
        byDefault.filter((problem) => !findings.some((each) => reports(problem, each))),
      ).toEqual([]);
      const own = findings.filter(({ check }) => check === "problems");
      expect(own.filter((each) => !byDefault.some((problem) => isWordedAs(problem, each)))).toEqual(
        [],
      );
      expect(own.filter(({ level }) => level !== "hint")).toEqual([]);
    });
});
