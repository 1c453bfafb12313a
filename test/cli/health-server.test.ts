import type { AddressInfo } from "node:net";
import { expect, onTestFinished, test } from "vitest";
import { parseHealthAddress, serveHealth } from "../../src/cli/health-server.js";

test.for([
  ["8080", undefined],
  ["127.0.0.1:8080", "127.0.0.1"],
  ["[::1]:8080", "::1"],
] as const)("--health accepts %s", ([text, host]) => {
  expect(parseHealthAddress(text)).toEqual({ host, port: 8080 });
});

test.for(["", "0", "65536", "80.5", "$PORT", "localhost", "http://localhost:80"])(
  "--health refuses %j",
  (text) => {
    expect(() => parseHealthAddress(text)).toThrow("--health must be a port");
  },
);

test("the probes answer with a status and nothing else", async () => {
  const health = { isAlive: true, isReady: false, problem: "secret" };
  const server = await serveHealth({ host: "127.0.0.1", port: 0 }, () => health);
  onTestFinished(() => void server.close());
  const { port } = server.address() as AddressInfo;
  const probe = () =>
    Promise.all(
      ["alive?a", "ready", ""].map(async (path) => {
        const response = await fetch(`http://127.0.0.1:${port}/${path}`);
        return `${response.status} ${await response.text()}`.trim();
      }),
    );
  expect(await probe()).toEqual(["200 OK", "503 Service Unavailable", "404 Not Found"]);
  Object.assign(health, { isAlive: false, isReady: true });
  expect(await probe()).toEqual(["503 Service Unavailable", "200 OK", "404 Not Found"]);
});
