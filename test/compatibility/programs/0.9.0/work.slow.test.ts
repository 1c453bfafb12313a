import { AxiosError, AxiosHeaders } from "axios";
import { StepFailedError } from "drizzle-queue";
import { drainJobs } from "drizzle-queue/testing";
import { afterAll, expect, test } from "vitest";
import { openFixture } from "../../../support/fixture.js";
import { queue } from "./app.js";

const fixture = await openFixture();
const { db } = fixture;
afterAll(() => fixture.close());

/** Throws an error in a step, and returns the copy that the handler catches. */
async function catchCopy<Thrown extends Error>(thrown: Thrown): Promise<Thrown> {
  let copy: unknown;
  await queue.enqueueNow(db, "book", "12A");
  await drainJobs({
    queue,
    db,
    handlers: {
      async book({ step }) {
        try {
          await step("reserve", (): Promise<void> => Promise.reject(thrown), { maxAttempts: 1 });
        } catch (error) {
          if (!(error instanceof StepFailedError)) throw error;
          copy = error.cause;
        }
      },
    },
  });
  expect(copy).not.toBe(thrown);
  return copy as Thrown;
}

const createFetchError = (body: string) =>
  Object.assign(new Error("Request failed"), { response: new Response(body, { status: 409 }) });

test("the copy of a step's error has the strings, numbers and lists of its response", async () => {
  const config = { headers: new AxiosHeaders(), url: "/seats" };
  const headers = new AxiosHeaders({ location: "/seats/12A" });
  const data = { seat: "12A", price: 90, rows: Array.from({ length: 30 }, (_, row) => row) };
  const conflict = { status: 409, statusText: "Conflict", headers, data, config };
  const { response } = await catchCopy(
    new AxiosError("Taken", "ERR_BAD_REQUEST", config, {}, conflict),
  );
  expect(response?.data).toEqual(data);
  expect(response?.headers["location"]).toBe("/seats/12A");
});

test("the copy of a fetch response parses its JSON", async () => {
  const { response } = await catchCopy(createFetchError('{"seat":"12A"}'));
  expect(await response.json()).toEqual({ seat: "12A" });
});

test("the copy of a fetch response keeps other text, and refuses to parse it", async () => {
  const { response } = await catchCopy(createFetchError("<h1>Taken</h1>"));
  expect(await response.clone().text()).toBe("<h1>Taken</h1>");
  await expect(response.json()).rejects.toThrow(SyntaxError);
});
