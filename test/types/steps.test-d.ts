import type { Step } from "drizzle-queue/worker";
import { expectTypeOf, test } from "vitest";

declare const step: Step<Record<never, never>, Record<never, never>, unknown>;

test("the value of a step has the type of what its function gives, also beside others", () => {
  const name = async (): Promise<string> => "ada";
  const count = (): number => 1;
  expectTypeOf(step("name", name)).resolves.toEqualTypeOf<string>();
  expectTypeOf(step("nothing", async () => {})).resolves.toEqualTypeOf<void>();
  expectTypeOf(Promise.all([step("name", name), step("count", count)])).resolves.toEqualTypeOf<
    [string, number]
  >();
  expectTypeOf(Promise.race([step("name", name), step("count", count)])).resolves.toEqualTypeOf<
    string | number
  >();
});

test("a value that JSON would change does not compile", () => {
  // @ts-expect-error A Date would come back as text.
  void step("now", async () => new Date());
  // @ts-expect-error So would one within an object.
  void step("now", () => ({ at: new Date() }));
});

test("`step.commit` keeps the type of what only looks like a driver's answer", () => {
  const table = { rows: [1], fields: ["id"], statement: "May", columns: 1 };
  expectTypeOf(step.commit("table", async () => table)).resolves.toEqualTypeOf<typeof table>();
  expectTypeOf(step.commit("parsed", () => [JSON.parse("1")])).resolves.items.toBeAny();
});
