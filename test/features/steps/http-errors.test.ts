import { Console } from "node:console";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { PassThrough } from "node:stream";
import { inspect } from "node:util";
import { GetObjectCommand, S3Client } from "@aws-sdk/client-s3";
import axios, { AxiosError } from "axios";
import got from "got";
import ky, { type HTTPError } from "ky";
import { ofetch } from "ofetch";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { z } from "zod";
import {
  currentRelease,
  importRelease,
  PREVIOUS_VERSION,
  type Release,
} from "../../compatibility/releases.js";
import { type Caught, catching, type Read, readCopy, replayInKit } from "./catching.js";
import { type Flow, queue, useFlows } from "./fixture.js";

const app = useFlows();
const SECRET = "planted-secret";
const headers = { authorization: `Bearer ${SECRET}`, cookie: `id=${SECRET}` };
let origin: string;
const url = (): string => `${origin}/orders?key=${SECRET}`;

/** Answers 409, and repeats the request's credentials wherever it can. */
const server = createServer((request, response) => {
  const isS3 = request.url?.startsWith("/bucket");
  response.writeHead(409, {
    "content-type": isS3 ? "application/xml" : "application/json",
    "retry-after": "7",
    "set-cookie": `id=${SECRET}`,
    "x-token": SECRET,
  });
  const body = {
    message: `Bad key ${SECRET}`,
    id: "seat_42",
    errors: [{ code: "shipped" }],
    echo: { ...request.headers, code: SECRET },
  };
  if (request.url === "/endless") response.write("x".repeat(500_000));
  else
    response.end(
      isS3
        ? `<Error><Code>shipped</Code><AWSAccessKeyId>${SECRET}</AWSAccessKeyId><CanonicalRequest>${SECRET}</CanonicalRequest></Error>`
        : JSON.stringify(body),
    );
});
beforeAll(async () => {
  await once(server.listen(0, "127.0.0.1"), "listening");
  origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
});
afterAll(() => server.close().closeAllConnections());

interface Client {
  readonly call: () => Promise<unknown>;
  /** Reads the status in two ways, `Retry-After`, and the error's code. */
  readonly kept: Read;
  /** Reads a part of the response that repeats a credential. */
  readonly redacted: Read;
}
const ANSWERS = [409, 409, "7", "shipped"];
const CLIENTS = {
  axios: {
    call: () => axios.post(url(), { password: SECRET }, { headers, proxy: false }),
    kept: (e) => [
      axios.isAxiosError(e) && e.status,
      e.response?.status,
      e.response?.headers.get("Retry-After"),
      e.response?.data.errors[0].code,
    ],
    redacted: (e) => e.response?.data.message,
  },
  ky: {
    call: () => ky.post(url(), { headers }),
    kept: async (e) => [
      e.response.status,
      !e.response.ok && e.response.status,
      e.response.headers.get("retry-after"),
      (e.data ?? (await e.response.clone().json())).errors[0].code,
    ],
    redacted: async (e) => e.data?.message ?? JSON.parse(await e.response?.clone().text()).message,
  },
  got: {
    call: () => got.post(url(), { headers, username: "u", password: SECRET, responseType: "json" }),
    kept: (e) => [
      e.response.statusCode,
      e.response.status ?? e.response.statusCode,
      e.response.headers["retry-after"],
      e.response.body.errors[0].code,
    ],
    redacted: (e) => JSON.parse(new TextDecoder().decode(e.response?.rawBody)).message,
  },
  ofetch: {
    call: () => ofetch(url(), { method: "POST", headers }),
    kept: (e) => [
      e.statusCode,
      e.response.status,
      e.response.headers.get("retry-after"),
      e.data.errors[0].code,
    ],
    redacted: (e) => [Object.fromEntries(e.response.headers), e.response.headers.getSetCookie()],
  },
  aws: {
    call: () =>
      new S3Client({
        endpoint: origin,
        region: "us-east-1",
        defaultsMode: "standard",
        forcePathStyle: true,
        maxAttempts: 1,
        credentials: { accessKeyId: SECRET, secretAccessKey: SECRET, sessionToken: SECRET },
      }).send(new GetObjectCommand({ Bucket: "bucket", Key: "key" })),
    kept: (e) => [
      e.$metadata.httpStatusCode,
      e.$response.statusCode,
      e.$response.headers["retry-after"],
      e.name,
    ],
    redacted: (e) => e.$response?.headers["x-token"],
  },
} satisfies Record<string, Client>;

/** Lists the unfinished jobs that have an error with the empty strings of 0.8.0. */
const UPGRADE_QUERY = String(
  /```sql\n([^`]*parts[^`]*)```/.exec(
    readFileSync("docs/reference/upgrading-older.md", "utf8"),
  )?.[1],
);

interface RecordedJob {
  readonly release: string;
  readonly client: string;
  readonly hasOptions: boolean;
  readonly jobs: readonly [{ readonly id: number }];
  readonly steps: readonly object[];
}

/** The rows that 0.7.0 and 0.8.0 wrote when they ran `catching` up to its wait. */
const RECORDED_JOBS: readonly RecordedJob[] = readFileSync(
  new URL("fixtures/http-errors.jsonl", import.meta.url),
  "utf8",
)
  .trim()
  .split("\n")
  .map((line) => JSON.parse(line));

/** Inserts a recorded job with its steps, and returns its id. */
async function restoreJob(release: string, client: string, hasOptions: boolean): Promise<number> {
  const { jobs, steps } = RECORDED_JOBS.find(
    (each) => each.release === release && each.client === client && each.hasOptions === hasOptions,
  ) as RecordedJob;
  await app.fixture.rows(
    "insert into queue_jobs overriding system value select * from json_populate_recordset(null::queue_jobs, $1)",
    [JSON.stringify(jobs)],
  );
  // New ids, because the handler adds steps of its own.
  await app.fixture.rows(
    `insert into queue_steps overriding system value
     select restored.* from jsonb_array_elements($1) as step,
       jsonb_populate_record(null::queue_steps, step || jsonb_build_object('id', nextval('queue_steps_id_seq'))) as restored`,
    [JSON.stringify(steps)],
  );
  return jobs[0].id;
}

async function startWorker(release: Release, flow: Flow) {
  const jobs = {
    flow: release.queue.defineJob({ payload: z.string(), result: z.unknown(), maxAttempts: 1 }),
  };
  const worker = release.worker.createWorker({
    queue: release.queue.createQueue({ jobs, messages: queue.messages }),
    db: app.fixture.db,
    handlers: { flow: flow as never },
    instrumentation: app.fixture.spy.listener,
  });
  await worker.start();
  return worker;
}

function log(error: Caught): void {
  new Console(new PassThrough().resume()).log(error);
  inspect(error, { showHidden: true, depth: 3 });
  JSON.stringify(error, (key, value) => (key === "options" ? null : value));
  // What pino reads.
  inspect([error.constructor.name, error.cause, error.errors, { ...error }]);
}

describe.each([true, false])("a step with options: %s", (hasOptions) => {
  describe.each(Object.entries<Client>(CLIENTS))("%s", (_, { call, kept, redacted }) => {
    test("has true answers in every run, and stores no secret", async () => {
      const { flow, seen } = catching(call, hasOptions, kept);
      await using _worker = await app.start(flow);
      const id = await app.enqueue();
      await app.fixture.spy.next("job.waits");
      expect(JSON.stringify(await app.fixture.rows("select * from queue_steps"))).not.toContain(
        SECRET,
      );
      await app.approve();
      await app.result(id);
      expect(app.fixture.spy.all("step.errored")).toHaveLength(1);
      await replayInKit(flow);
      expect(seen).toEqual(Array(hasOptions ? 4 : 6).fill(ANSWERS));
    });

    test("a redacted part can be read", async () => {
      const value = inspect(await readCopy(call, redacted, hasOptions));
      expect(value).toContain("[redacted]");
      expect(value).not.toContain(SECRET);
    });

    test("the error can be logged", async () => {
      const { flow, seen } = catching(call, hasOptions, log);
      await replayInKit(flow);
      await replayInKit(flow, { AxiosError });
      expect(seen).toHaveLength(hasOptions ? 4 : 6);
    });
  });

  const readSeat: Read = async ({ response = {} }) => {
    const body = response.data ?? response._data ?? (await response.json?.()) ?? response.body;
    return [body?.id, body?.errors[0].code];
  };

  test(`${PREVIOUS_VERSION} replays a long message and a response's other fields`, async () => {
    const error = new Error(`${"x".repeat(5_000)}: invalid data`);
    const call = () => Promise.reject(Object.assign(error, { response: { status: 409, id: 7 } }));
    const read: Read = (e) => [e.message.slice(-12), e.response.id];
    const { flow, seen } = catching(call, hasOptions, read);
    const id = await app.enqueue();
    await using first = await startWorker(currentRelease, flow);
    await app.fixture.spy.next("job.waits");
    await first.stop();
    seen.length = 0;
    await app.approve();
    await using _second = await startWorker(await importRelease(PREVIOUS_VERSION), flow);
    await app.result(id);
    expect(seen.at(-1)).toEqual(["invalid data", 7]);
  });

  describe.each(["axios", "ky", "got", "ofetch"] as const)("across releases, with %s", (name) => {
    test.each([
      [PREVIOUS_VERSION, "the source"],
      ["the source", PREVIOUS_VERSION],
    ] as const)("%s stores an error, and %s replays it", async (writer, reader) => {
      const { flow, seen } = catching(CLIENTS[name].call, hasOptions, readSeat);
      const start = async (version: typeof writer) =>
        startWorker(version === "the source" ? currentRelease : await importRelease(version), flow);
      const id = await app.enqueue();
      await using first = await start(writer);
      await app.fixture.spy.next("job.waits");
      await first.stop();
      expect(await app.fixture.rows(UPGRADE_QUERY)).toEqual([]);
      await app.approve();
      await using _second = await start(reader);
      await app.result(id);
      expect(seen.length).toBeGreaterThan(1);
      expect(seen).toEqual(seen.map(() => ["seat_42", "shipped"]));
    });

    test("the source replays an error that 0.8.0 stored", async () => {
      const { flow, seen } = catching(CLIENTS[name].call, hasOptions, readSeat);
      const id = await restoreJob("0.8.0", name, hasOptions);
      const listed = await app.fixture.rows(UPGRADE_QUERY);
      expect(listed.map((row) => Number(row["id"]))).toEqual([id]);
      await app.approve();
      await using _worker = await app.start(flow);
      await app.result(id);
      expect(seen).toEqual([["", "shipped"]]);
      expect(await app.fixture.rows(UPGRADE_QUERY)).toEqual([]);
    });

    test.each<[string, Read, object]>([
      ["resumes if it logs the request", (e) => e.request?.url, { status: "done" }],
      [
        "fails with the remedy if it reads the response",
        readSeat,
        { status: "failed", last_error: expect.stringContaining("reads response") },
      ],
    ])("a job of 0.7.0, which stored no response, %s", async (_, read, expected) => {
      const id = await restoreJob("0.7.0", name, hasOptions);
      await app.approve();
      await using _worker = await app.start(catching(CLIENTS[name].call, hasOptions, read).flow);
      await app.fixture.spy.next("last_error" in expected ? "job.failed" : "job.done");
      expect(await app.fixture.rows("select * from queue_jobs where id = $1", [id])).toMatchObject([
        expected,
      ]);
      expect(app.fixture.spy.all("step.errored")).toEqual([]);
    });
  });
});

test("rethrowing a copy stores no secret", async () => {
  const calls = [
    ...Object.values<Client>(CLIENTS).map(({ call }) => call),
    () => Promise.reject({ error: { a: 1 }, detail: [{}], status: {} }),
    () => app.fixture.db.execute("select 1 from missing"),
  ];
  await using _worker = await app.start(({ step, payload }) =>
    step("ship", async () => void (await calls[Number(payload)]?.()), { maxAttempts: 1 }),
  );
  for (const at of calls.keys()) await app.error(await app.enqueue(String(at)));
  expect(JSON.stringify(await app.fixture.rows("select * from queue_jobs"))).not.toContain(SECRET);
});

test.each(["body", "reader"])(
  "an endless body does not hold up a handler that cancels its %s",
  async (part) => {
    const { flow, seen } = catching(
      () => ky.post(`${origin}/endless`),
      false,
      async ({ response }: HTTPError) => {
        await (part === "body" ? response.body : response.body?.getReader())?.cancel();
        return response.status;
      },
    );
    await replayInKit(flow);
    expect(seen).toEqual([409, 409, 409]);
  },
);

test("aborting a request with an endless body leaves no rejection unhandled", async () => {
  const controller = new AbortController();
  const call = () => ky.post(`${origin}/endless`, { signal: controller.signal });
  const { flow, seen } = catching(call, true, () => controller.abort());
  await replayInKit(flow);
  expect(seen).toHaveLength(2);
});
