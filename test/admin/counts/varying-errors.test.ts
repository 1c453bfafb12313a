/** Errors that differ in a part without digits, such as a name, or in a number that is no status. */
import { afterAll, afterEach, expect, test } from "vitest";
import { runInProcess } from "../../cli/in-process.js";
import { openFixture } from "../../support/fixture.js";
import { admin } from "../fixture.js";

const fixture = await openFixture();
const { db } = fixture;
afterEach(() => fixture.clear());
afterAll(() => fixture.close());

const list = (text: string): string[] => text.split(", ");
const range = (from: number, to: number, step = 1): string[] =>
  Array.from({ length: (to - from) / step + 1 }, (_, nth) => String(from + nth * step));

const PEOPLE = list(
  "Ivo Park, Eva Tan, Élodie Durand, Ludwig van der Berg, Seán O'Brien, Mary-Jane Watson, J. R. Smith, Łukasz Nowak, Ana María de la Cruz, Ronald McDonald, JOHN DOE, Иван Петров",
);
const COMPANIES = list(
  "Acme Corp, Globex, Initech GmbH, Umbrella Ltd., Hooli, Stark Industries, Wayne Enterprises, Vandelay, Wonka, Cyberdyne Systems, Soylent Inc., Tyrell",
);
const SLUGS = list(
  "acme, globex, initech, umbrella, hooli, stark-industries, wayne, wonka, cyberdyne, soylent, tyrell, jdoe",
);
const FIELDS = list(
  "id, total, currency, email, name, items, address, plan, owner, tax, url, body",
);
const REASONS = list(
  "Bad Request, Unauthorized, Forbidden, Not Found, Conflict, Gone, Too Many Requests, Internal Server Error, Bad Gateway, Service Unavailable, Gateway Timeout",
);
const STATUSES = list("400, 401, 403, 404, 409, 410, 422, 429, 500, 502, 503, 504");

const fill = (template: string, values: readonly string[]): string[] =>
  values.map((value) => template.replaceAll("%", value));
const apart = (errors: readonly string[]): string[][] => errors.map((error) => [error]);

/** Each case lists the messages of each group. */
const CASES: Readonly<Record<string, readonly (readonly string[])[]>> = {
  "a person in the middle": [
    fill("FailJob: Contact % has no email address", PEOPLE),
    fill("FailJob: Contact % has no phone number", PEOPLE),
    fill("FailJob: Company % has no email address", COMPANIES),
    fill("TypeError: Contact % has no email address", PEOPLE),
  ],
  "a person at the start": [fill("Error: % was not found", PEOPLE), ["Error: Plan was not found"]],
  "a person at the end": [
    fill("NotFoundError: Customer not found: %", PEOPLE),
    ["NotFoundError: Product not found: Blue Shirt"],
  ],
  "a person in a step's error": [fill('Error: Cannot bill %: no card (in step "%")', PEOPLE)],
  "a person in a cause": [
    fill("Error: Sync failed, caused by Error: Contact % is archived", PEOPLE),
  ],
  "a person beside a provider": [
    fill("Error: Sync to Google Calendar failed for %", PEOPLE),
    fill("Error: Sync to Microsoft Teams failed for %", PEOPLE),
  ],
  "a person beside a field": [
    fill('Error: Contact "%" lacks "email"', PEOPLE),
    fill('Error: Contact "%" lacks "phone"', PEOPLE),
  ],
  "a person beside a status": [
    fill("Error: Invitation for % failed: 429", PEOPLE),
    fill("Error: Invitation for % failed: 500", PEOPLE),
    fill("Error: Status code 429 for %", PEOPLE),
    fill("Error: Status code 500 for %", PEOPLE),
  ],
  "a person in German": [
    fill("Error: Kunde % hat keine Adresse", PEOPLE),
    fill("Error: Kunde % hat keine Rechnung", PEOPLE),
  ],
  "two names": [PEOPLE.map((name, nth) => `Error: Cannot add ${name} to ${COMPANIES[nth]}`)],
  "a company in brackets": [fill("Error: Order 7 (%) is on hold", COMPANIES)],
  "quoted values": [
    fill("StripeError: No such coupon: '%'", SLUGS),
    fill('22P02: invalid input syntax for type uuid: "%"', SLUGS),
    fill("Error: Board “% roadmap” is archived", SLUGS),
  ],
  "names in lower case": [
    fill("Error: Tenant % is suspended", SLUGS),
    fill("Error: Unknown user: %", SLUGS),
  ],
  "hosts and files": [
    fill("ENOTFOUND: getaddrinfo ENOTFOUND hooks.%.com", SLUGS),
    fill("Error: Cannot parse %.csv: it is empty", SLUGS),
    fill("Error: Webhook to %.com failed: Bad Gateway", SLUGS),
    fill("Error: Webhook to %.com failed: Not Found", SLUGS),
  ],
  "numbers that look like statuses": [
    fill("Error: Import of row failed: %", range(395, 514)),
    fill("Error: Sync of invoice failed (%)", range(380, 460)),
    fill("Error: Import of Shopify item failed: %.", range(1, 600)),
  ],
  "postal codes": [fill("Error: Unknown postal code %", range(10_115, 60_115, 1_000))],
  "too few names to tell": apart(fill("Error: Payment via % failed", PEOPLE.slice(0, 9))),
  "statuses at the end": apart(fill("Error: Webhook failed: %", STATUSES)),
  "statuses beside rare ones": [
    ...apart(fill("Error: Webhook failed: %", STATUSES)),
    fill("Error: Webhook failed: %", [...range(520, 527), ...list("301, 302, 406, 415, 451, 530")]),
  ],
  "statuses after a keyword": apart(fill("Error: Request failed with status code %", STATUSES)),
  "reason phrases": apart([
    ...fill("Error: %", REASONS),
    ...fill("Error: Call failed: %", REASONS),
  ]),
  "a reason among names": [
    fill("Error: Cannot sync: %", PEOPLE),
    ["Error: Cannot sync: Bad Gateway"],
  ],
  "reasons after a verdict": apart(
    ['declined: "%"', "failed: %", "rejected: '%'"].flatMap((verdict) =>
      fill(
        `Error: Payment ${verdict}`,
        list(
          "Stolen, Fraudulent, Issuer Down, Lost, Expired, Blocked, Unknown, Disputed, Frozen, Closed",
        ),
      ),
    ),
  ),
  "bugs in the code": apart([
    ...fill("TypeError: Cannot read properties of undefined (reading '%')", FIELDS),
    ...fill("TypeError: order.% is not a function", FIELDS),
    ...fill("ReferenceError: % is not defined", FIELDS),
  ]),
  "the database's objects": apart([
    ...fill('23505: duplicate key value violates unique constraint "orders_%_key"', FIELDS),
    ...fill('42703: column "%" does not exist', FIELDS),
  ]),
  "invalid fields": apart(fill("ZodError: %: Invalid input: expected string", FIELDS)),
  "error codes": apart([
    ...fill("Error: Card declined: '%_declined'", FIELDS),
    ...fill(
      "Error: Upload failed with %",
      list("ECONNRESET, EPIPE, ETIMEDOUT, EACCES, EPERM, EMFILE, ENOSPC, EBUSY, EEXIST, EISDIR"),
    ),
    ...fill(
      "Error: The bucket said %",
      list(
        "AccessDenied, NoSuchKey, NoSuchBucket, SlowDown, InternalError, ExpiredToken, BadDigest, EntityTooLarge, InvalidPart, RequestTimeout",
      ),
    ),
  ]),
  "short messages": apart(
    fill(
      "Error: %",
      list(
        "Aborted, Closed, Busy, Locked, Expired, Offline, Rejected, Stale, Full, Empty, Revoked",
      ),
    ),
  ),
};

const insertFailed = (errors: readonly string[], name = "report") =>
  fixture.rows(
    `insert into queue_jobs (queue, name, payload, status, outcome, finished_at, last_error)
     select 'default', $2, '{}', 'failed', 'failed', now(), error from unnest($1::text[]) as error`,
    [errors, name],
  );

/** The messages that each group's id selects. Fails unless the group counts exactly those. */
async function readGroups(): Promise<string[][]> {
  const { groups } = await admin.listFailures(db, { limit: 1_000 });
  const selected: string[][] = [];
  for (const { error, jobs } of groups) {
    const page = await admin.listJobs(db, { status: "failed", error, limit: 1_000 });
    expect(page.jobs).toHaveLength(jobs);
    selected.push(page.jobs.map(({ lastError }) => String(lastError)));
  }
  return sortGroups(selected);
}

const sortGroups = (groups: readonly (readonly string[])[]): string[][] =>
  groups.map((group) => group.toSorted()).toSorted((a, b) => (String(a) < String(b) ? -1 : 1));

test.each(Object.entries(CASES))("groups errors with %s", async (_, groups) => {
  await insertFailed(groups.flat());
  expect(await readGroups()).toEqual(sortGroups(groups));
});

test("one job name must show that a part varies, and its group then has the jobs of all names", async () => {
  const errors = fill("Error: Contact % has no email", PEOPLE);
  await insertFailed(errors.slice(0, 9));
  await insertFailed(errors.slice(9), "letter");
  expect(await readGroups()).toEqual(sortGroups(apart(errors)));
  await insertFailed(errors.slice(9, 10));
  expect(await readGroups()).toEqual(sortGroups([[...errors, ...errors.slice(9, 10)]]));
});

// PostgreSQL 19 rejects the setting.
const [isSettable] = await fixture.rows(
  "select where current_setting('server_version_num')::int < 190000",
);

test.runIf(isSettable)("groups do not depend on standard_conforming_strings", async () => {
  await insertFailed([
    ...fill("Error: Tenant % is closed", SLUGS),
    ...fill("Error: Cannot bill %", PEOPLE),
  ]);
  const { groups } = await db.transaction(async (tx) => {
    await tx.execute("set local standard_conforming_strings = off");
    return admin.listFailures(tx);
  });
  expect(groups.map(({ jobs }) => jobs)).toEqual([12, 12]);
});

test("doctor counts the most common error as the groups do", async () => {
  await insertFailed([...fill("Error: Contact % has no email", PEOPLE), "No ink", "No ink"]);
  const { output } = await runInProcess(["doctor"], fixture.url);
  expect(output.replaceAll(/\s+/g, " ")).toContain("Most common error (12 times): Error: Contact");
});
