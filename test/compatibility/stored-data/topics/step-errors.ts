import { Buffer } from "node:buffer";
import { AxiosError, AxiosHeaders, type AxiosResponse, isAxiosError } from "axios";
import { expect } from "vitest";
import { z } from "zod";
import type { Release } from "../../releases.js";
import { type Deployment, defineTopic, type Upgraded } from "../topic.js";

const TOKEN = "planted-secret";
const HEADER_PAIRS = Object.entries({ "Retry-After": "7", "Set-Cookie": "id=1" });

const BODIES = {
  json: { price: 90, code: "seat_taken", seat: "12A", isHeld: true, free: [{ seat: "12B" }] },
  "long list": { id: null, rows: Array.from({ length: 30 }, (_, row) => ({ row })) },
  "text that jsonb rejects": "taken\0\ud800",
  Buffer: Buffer.from('{ "seat": "12Ä" }'),
  ArrayBuffer: new Uint8Array([0, 200, 255]).buffer,
  credential: { reason: `Bad key ${TOKEN}` },
};

function createConflict(data: unknown): AxiosError {
  const config = { headers: new AxiosHeaders({ authorization: `Bearer ${TOKEN}` }), url: "/seats" };
  const headers = new AxiosHeaders({
    "retry-after": "30",
    location: "/seats/12A",
    "set-cookie": "id=1",
  });
  const response = { status: 409, statusText: "Conflict", headers, data, config };
  return new AxiosError("Refused", "ERR_BAD_REQUEST", config, {}, response);
}

const refuse = (fields: object): Error => Object.assign(new Error("Refused"), fields);
const refuseWithHeaders = (headers: object): Error =>
  refuse({ response: { status: 429, headers, data: "" } });

/** What the service throws, by the payload of the job that calls it. */
const createErrors = (): Readonly<Record<string, Error>> => ({
  code: refuse({ code: "DECLINED" }),
  details: refuse({ ajv: true, errors: [{ instancePath: "/card", message: "must be string" }] }),
  ...Object.fromEntries(Object.entries(BODIES).map(([kind, body]) => [kind, createConflict(body)])),
  "iterable headers": refuseWithHeaders({ [Symbol.iterator]: () => HEADER_PAIRS.values() }),
  "flat headers": refuseWithHeaders(HEADER_PAIRS.flat()),
});

const createBookingApp = ({ queue: { createQueue, defineJob } }: Release) =>
  createQueue({
    jobs: { book: defineJob({ payload: z.string(), queue: "bookings", maxAttempts: 1 }) },
  });

/**
 * Runs the due bookings. Each catches the errors of a step without and with options, and sleeps.
 * The one with details then throws its error.
 *
 * @returns The two errors of each booking that woke up, by its payload.
 */
async function runBookings(
  { release, db }: Deployment,
  reserve: (kind: string) => Promise<void>,
): Promise<ReadonlyMap<string, readonly unknown[]>> {
  const caught = new Map<string, readonly unknown[]>();
  await release.testing.drainJobs({
    queue: createBookingApp(release),
    db,
    timeout: { minutes: 1 },
    handlers: {
      async book({ payload, step }) {
        const call = () => reserve(payload);
        const plain = await step("plain", call).catch((error: unknown) => error);
        const once = await step("once", call, { maxAttempts: 1 }).catch((error: Error) => error);
        await step.sleep("pause", { days: 1 });
        caught.set(payload, [plain, once?.cause]);
        if (payload === "details" && once) throw once;
      },
    },
  });
  return caught;
}

function expectResponses(
  { isWrittenSince }: Upgraded,
  caught: ReadonlyMap<string, readonly unknown[]>,
): void {
  for (const [kind, body] of Object.entries(BODIES))
    for (const error of caught.get(kind) ?? []) {
      const response = (error as AxiosError).response as AxiosResponse;
      expect([isAxiosError(error), response.status]).toEqual([true, 409]);
      expect(response.headers["retry-after"]).toBe("30");
      if (isWrittenSince("0.9.0")) {
        const expected = kind === "credential" ? { reason: "Bad key [redacted]" } : body;
        expect(response.headers["location"]).toBe("/seats/12A");
        expect(response.headers["set-cookie"]).toBe("[redacted]");
        expect(response.data).toStrictEqual(expected);
        // With its keys in order.
        expect(JSON.stringify(response.data)).toBe(JSON.stringify(expected));
      } else if (kind === "json") {
        // 0.8.0 discarded most strings and numbers.
        expect(response.headers["location"]).toBe("");
        expect(response.data).toMatchObject({
          ...BODIES.json,
          seat: "",
          price: undefined,
          free: [{ seat: "" }],
        });
      }
    }
}

function expectHeaders(caught: ReadonlyMap<string, readonly unknown[]>): void {
  const headersOf = (kind: string): readonly Headers[] =>
    (caught.get(kind) as readonly { response: Response }[]).map(({ response }) => response.headers);
  for (const headers of headersOf("iterable headers"))
    expect([headers.get("retry-after"), headers.get("set-cookie")]).toEqual(["7", "[redacted]"]);
  for (const headers of headersOf("flat headers"))
    expect(Object.values(headers)).toEqual(["Retry-After", "7", "Set-Cookie", "[redacted]"]);
}

export const stepErrors = defineTopic({
  title: "caught step errors",
  since: "0.3.0",
  async write(writer) {
    const queue = createBookingApp(writer.release);
    const errors = createErrors();
    const ids: Record<string, number> = {};
    for (const kind of Object.keys(errors))
      ids[kind] = (await queue.enqueueNow(writer.db, "book", kind)).id;
    await runBookings(writer, (kind) => Promise.reject(errors[kind]));
    return ids;
  },
  tests: {
    async "each is replayed with all that the release stored of it"(upgraded, ids) {
      const { release, db, isWrittenSince } = upgraded;
      const admin = release.admin.createAdmin({ queue: createBookingApp(release) });
      await admin.runNowMany(db, Object.values(ids));
      const repeated: string[] = [];
      const caught = await runBookings(upgraded, async (kind) => void repeated.push(kind));
      expect(repeated).toEqual([]);

      const refusal = { message: expect.stringContaining("Refused") };
      for (const [kind, id] of Object.entries(ids)) {
        expect(caught.get(kind), kind).toMatchObject([refusal, refusal]);
        expect((await admin.getJob(db, id))?.status).toBe(kind === "details" ? "failed" : "done");
      }
      expect(caught.get("code")).toMatchObject([{ code: "DECLINED" }, { code: "DECLINED" }]);
      if (isWrittenSince("0.7.0")) {
        const job = await admin.getJob(db, ids["details"] ?? 0);
        expect(job?.lastError).toContain("data.card must be string");
      }
      if (isWrittenSince("0.8.0")) expectResponses(upgraded, caught);
      if (isWrittenSince("0.10.0")) expectHeaders(caught);
    },
  },
});
