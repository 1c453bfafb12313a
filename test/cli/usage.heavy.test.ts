import { queueExtrasSql } from "drizzle-queue/schema";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { COMMANDS } from "../../src/cli/command-list.js";
import { formatCommandHelp, formatMainHelp } from "../../src/cli/help.js";
import { citusSql } from "../../src/db/citus.js";
import { tableNames } from "../../src/db/table-names.js";
import { createDatabase, type TestDatabase } from "../support/database.js";
import { runCommand } from "./command-line.js";

let database: TestDatabase;
beforeAll(async () => {
  database = await createDatabase();
});
afterAll(() => database.drop());

/** Returns the test database's URL with one component replaced. */
const urlWith = (part: "password" | "port" | "pathname", value: string): string => {
  const url = new URL(database.url);
  url[part] = value;
  return url.href;
};

describe("help output", () => {
  test("every command's help fits 100 columns and has an example", async () => {
    expect((await runCommand(["--help"], {})).output).toBe(`${formatMainHelp()}\n`);
    for (const { name, load } of COMMANDS) {
      const help = formatCommandHelp(name, await load());
      expect(help).toContain(`\n  drizzle-queue ${name}`);
      // Examples are exempt from the width limit.
      const lines = help.slice(0, help.indexOf("Examples:")).split("\n");
      expect(lines.filter((line) => line.length > 100)).toEqual([]);
    }
  });

  test("--help works without a database", async () => {
    const { code, output } = await runCommand(["jobs", "--help"], {});
    expect({ code, output }).toEqual({ code: 0, output: expect.stringContaining("--after") });
  });
});

test.each(["canceled", "Cancelled", " CANCELLED "])(
  "--status %j is accepted as a spelling of cancelled",
  async (typed) => {
    const list = (status: string) =>
      runCommand(["jobs", "--json", "--status", status], { databaseUrl: database.url });
    const { code, output } = await list(typed);
    expect({ code, output }).toEqual({ code: 0, output: (await list("cancelled")).output });
  },
);

describe("repeated options", () => {
  test("two different URLs are rejected without printing them", async () => {
    const args = ["status", "--url", urlWith("password", "geheim"), "--url", database.url];
    const { code, errors } = await runCommand(args, {});
    expect(code).toBe(2);
    expect(errors).toContain("--url was given different values. Run the command once for each.");
    expect(errors).not.toContain("geheim");
  });

  test("the same URL, a switch, tags and an overridden limit are accepted", async () => {
    const repeated = ["--url", database.url, "--json"];
    const others = ["--tag", "a=1", "--tag", "b=2", "--limit", "0", "--limit", "5"];
    const { code, errors } = await runCommand(["jobs", ...repeated, ...repeated, ...others], {});
    expect({ code, errors }).toEqual({ code: 0, errors: "" });
  });
});

describe("usage errors", () => {
  test.each([
    [
      ["pause"],
      'Unknown command "pause". Did you mean pause-queue or pause-jobs or pause-schedule?',
    ],
    [["--json", "status"], "Put the command before its options"],
    [
      ["jobs", "--state", "failed"],
      "Unknown option '--state'.\nFor usage, run: drizzle-queue jobs --help",
    ],
    [["jobs", "--status", "dead"], "--status must be queued, running, done, failed or cancelled"],
    [["status", "mails"], 'status takes no arguments, got "mails"'],
    [["job", "next"], 'The job id must be a whole number, got "next"'],
    [
      ["job", "9007199254740993"],
      'The job id must be at most 9007199254740991, got "9007199254740993"',
    ],
    [["cancel", "1", "9007199254740992"], "The job id must be at most 9007199254740991"],
    [["status"], "No database specified. Set DATABASE_URL"],
    [["status", "--url", "mysql://u:geheim@host/app"], "Invalid connection URL"],
    [["status", "--schema", "a", "--schema=b"], "--schema was given different values"],
    [["status", "--prefix", "", "--prefix", "b_"], "--prefix was given different values"],
    [["cancel", "--queue", "a", "--queue", "b"], "--queue was given different values"],
    [["status", "--env", "nowhere"], "Cannot read the env file nowhere: ENOENT"],
  ])("exits with 2 and explains how to fix the arguments %j", async (args, message) => {
    const { code, output, errors } = await runCommand(args, {});
    expect({ code, output, errors }).toEqual({
      code: 2,
      output: "",
      errors: expect.stringContaining(message),
    });
    expect(errors).not.toContain("geheim");
  });
});

describe("database errors", () => {
  test.each([
    ["is unreachable", () => urlWith("port", "1"), "Could not connect to the database"],
    ["rejects the password", () => urlWith("password", "geheim"), "Check the user and password"],
    ["does not exist", () => urlWith("pathname", "/nowhere"), "Check the database name"],
    ["has a malformed URL", () => "postgres://app:ge#heim@host/app", "%23 for #"],
  ])("explains that the database %s, without printing the password", async (_, url, message) => {
    const { code, errors } = await runCommand(["status"], { databaseUrl: url() });
    expect({ code, errors }).toEqual({ code: 2, errors: expect.stringContaining(message) });
    expect(errors).not.toContain("geheim");
    expect(errors).not.toContain(new URL(database.url).password);
  });

  test("suggests running doctor if the tables are missing", async () => {
    const { code, errors } = await runCommand(["status", "--schema", "elsewhere"], {
      databaseUrl: database.url,
    });
    expect({ code, errors }).toEqual({
      code: 2,
      errors: expect.stringContaining("To find them, run: drizzle-queue doctor"),
    });
  });
});

test("an out-of-range error names the option rather than an internal function", async () => {
  const { errors } = await runCommand(["status", "--limit", "0"], { databaseUrl: database.url });
  expect(errors).toBe("limit must be a number from 1 to 1000000, got 0.\n");
});

describe("driver selection", () => {
  const runStatusWithout = (...without: string[]) =>
    runCommand(["status"], { databaseUrl: database.url, without });

  test("falls back to postgres.js if node-postgres is not installed", async () => {
    const { code, output, errors } = await runStatusWithout("pg");
    expect({ code, errors }).toEqual({ code: 0, errors: "" });
    expect(output).toContain("No queued, running or failed jobs.");
  });

  test("suggests installing pg if neither driver is installed", async () => {
    const { code, errors } = await runStatusWithout("pg", "postgres");
    expect({ code, errors }).toEqual({
      code: 2,
      errors: expect.stringContaining("npm install pg"),
    });
  });
});

test("the sql command prints the storage settings for any schema and prefix, without a database", async () => {
  const { code, output } = await runCommand(["sql", "--schema", "queue", "--prefix", ""], {});
  expect({ code, output }).toEqual({
    code: 0,
    output: `${queueExtrasSql({ schema: "queue", prefix: "" })}\n`,
  });
});

test("sql --citus prints the triggers for any schema and prefix, and excludes --enqueue", async () => {
  const { code, output } = await runCommand(["sql", "--citus", "--schema=q", "--prefix=p_"], {});
  expect({ code, output }).toEqual({
    code: 0,
    output: `${citusSql(tableNames({ schema: "q", prefix: "p_" }))}\n`,
  });
  expect(await runCommand(["sql", "--citus", "--enqueue"], {})).toMatchObject({ code: 2 });
});
