import { expect, test, vi } from "vitest";
import { assertMajor, locatePostgres } from "./postgres-programs.js";

const NPM = { installedIn: expect.any(String) };

test.for([
  [{}, ["/conda", "/debian"], NPM, []],
  [{ PG_MAJOR: "18", TEST_POSTGRES_BIN: "/own" }, ["/conda"], { programs: "/own" }, []],
  [{ PG_MAJOR: "14" }, ["/conda", "/debian"], { programs: "/conda" }, ["14"]],
  [{ PG_MAJOR: "14", FOUND_POSTGRES_18: "/18" }, ["/conda"], { programs: "/conda" }, ["14"]],
  [{ PG_MAJOR: "16" }, [undefined, "/debian"], { programs: "/debian" }, ["16", "16"]],
  [{ PG_MAJOR: "18" }, [undefined, undefined], NPM, ["18", "18"]],
] as const)("%o chooses among %o, and looks only once", ([variables, folders, expected, asked]) => {
  const env = { ...variables };
  const finders = folders.map((folder) => vi.fn<() => string | undefined>(() => folder));
  expect([locatePostgres(env, finders), locatePostgres(env, finders)]).toEqual([
    expected,
    expected,
  ]);
  expect(finders.flatMap(({ mock }) => mock.calls.flat())).toEqual(asked);
});

test("a server of another major version is an error", () => {
  expect(() => assertMajor("18.4", { PG_MAJOR: "14" })).toThrow("the server is PostgreSQL 18.4");
  expect(() => assertMajor("19beta1", { PG_MAJOR: "19" })).not.toThrow();
  expect(() => assertMajor("15.18 (Debian)", {})).not.toThrow();
});
