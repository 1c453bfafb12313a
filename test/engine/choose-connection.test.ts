import { describe, expect, test } from "vitest";
import { chooseConnection, type StatementKind } from "../../src/engine/connections.js";

type ConnectionState = "free" | "busy" | "down";

const connection = (name: string, state: ConnectionState) => ({
  name,
  isConnected: () => state !== "down",
  isOpenAndIdle: () => state === "free",
});

const choose = (kind: StatementKind, main: ConnectionState, listen: ConnectionState): string =>
  chooseConnection(kind, connection("main", main), connection("listen", listen)).name;

describe("the connection for claims and outcomes", () => {
  test.each<[ConnectionState, ConnectionState, string]>([
    ["free", "free", "main"],
    ["busy", "free", "listen"],
    // The listen connection may be busy with a slow scan.
    ["busy", "busy", "main"],
    ["busy", "down", "main"],
    // The main connection reconnects on its next use.
    ["down", "free", "main"],
  ])(
    "with the main connection %s and the LISTEN connection %s, uses %s",
    (main, listen, chosen) => {
      expect(choose("short", main, listen)).toBe(chosen);
    },
  );
});

describe("choosing the connection for a slow claim query", () => {
  test("avoids the main connection, where it would delay claims and outcomes", () => {
    for (const main of ["free", "busy", "down"] as const) {
      expect(choose("slow", main, "free")).toBe("listen");
      expect(choose("slow", main, "busy")).toBe("listen");
    }
  });

  test("falls back to the main connection while the listen connection is down", () => {
    expect(choose("slow", "free", "down")).toBe("main");
  });
});

test("background statements use the listen connection only if it is free", () => {
  expect(choose("background", "busy", "free")).toBe("listen");
  expect(choose("background", "busy", "busy")).toBe("main");
});

test("uses the main connection for everything if there is no listen connection", () => {
  for (const kind of ["short", "background", "slow"] as const)
    expect(chooseConnection(kind, connection("main", "busy"), undefined).name).toBe("main");
});
