/** Runs each recipe under concurrency, duplicates, a cancel and `kill -9`. */
import { FailJob } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { afterAll, beforeEach, expect, test, vi } from "vitest";
import { openFixture } from "../../support/fixture.js";
import { waitUntil } from "../../support/wait-until.js";
import { useDatabase } from "./app.js";
import { createHarness, TABLES_SQL } from "./tickets.js";

vi.mock("../../../examples/recipes/db.js", () => import("./app.js"));

const fixture = await openFixture();
const { db } = fixture;
useDatabase(fixture);
await fixture.rows(TABLES_SQL);
const { count, makeDue, run, kill, idOf } = createHarness(fixture);
const album = await import("../../../examples/recipes/album.js");
const crawl = await import("../../../examples/recipes/crawl.js");
const digest = await import("../../../examples/recipes/digest.js");
const holds = await import("../../../examples/recipes/holds.js");
const place = await import("../../../examples/recipes/place-in-queue.js");
const reminder = await import("../../../examples/recipes/reminder.js");
const sharedLimit = await import("../../../examples/recipes/shared-limit.js");
const twoLimits = await import("../../../examples/recipes/two-limits.js");

beforeEach(() => fixture.clear());
afterAll(() => fixture.close());

const admin = createAdmin({ queue: crawl.queue });
async function cancel(where: string): Promise<void> {
  await admin.cancel(db, await idOf(where));
}
const names = (length: number, prefix = "") => Array.from({ length }, (_, n) => `${prefix}${n}`);
/** Makes every call twice, and all of them at once. */
const twice = <T, R>(values: T[], call: (value: T) => Promise<R>) =>
  Promise.all(values.flatMap((value) => [call(value), call(value)]));
const inHours = (hours: number) => new Date(Date.now() + hours * 3_600_000);

test("a crawl ends once, after all its pages, although they link to each other", async () => {
  const urls = [...names(20), "broken", "endless"];
  const visited: string[] = [];
  const ends: unknown[] = [];
  crawl.services.findLinks = async (url, signal) => {
    visited.push(url);
    if (url === "broken") throw new FailJob("Not found.");
    if (url === "endless") await waitUntil("the page is cancelled", () => signal.aborted);
    signal.throwIfAborted();
    return urls;
  };
  crawl.services.announce = async (key) => {
    ends.push(
      key,
      await fixture.rows("select status, count(*)::int from pages group by 1 order by 1"),
    );
  };
  await twice(["site"], (id) => crawl.startCrawl(id, "0"));
  await kill("crawl", "commit", "visit");
  await run(crawl, {
    async act() {
      await makeDue(`id = ${await idOf("error_history is not null")}`);
      await waitUntil("the endless page has started", () => visited.includes("endless"));
      await cancel(`payload ->> 'url' = 'endless'`);
    },
  });
  expect(visited.toSorted()).toEqual(urls.toSorted());

  await admin.requeue(db, await idOf("status = 'failed'"));
  crawl.services.findLinks = async () => ["late"];
  await run(crawl);
  expect(await count("name = 'visit'")).toBe(urls.length);
  expect((await db.execute("select from pages where status = 'done'")).rows).toHaveLength(21);
  expect(ends).toEqual([
    "crawl:site",
    [
      { status: "cancelled", count: 1 },
      { status: "done", count: 20 },
      { status: "failed", count: 1 },
    ],
  ]);
});

test("an album is zipped once, with every photo that was accepted and resized", async () => {
  await fixture.rows("insert into albums values ('trip')");
  const add = (file: string) => album.addPhoto({ album: "trip", file });
  const zip = vi.spyOn(album.services, "zip").mockResolvedValue();
  album.services.resize = async (file) => {
    if (file === "broken") throw new FailJob("Not an image.");
  };
  await add("first");
  await kill("album", "commit", "resize");
  await twice(["broken", "unwanted"], add);
  await cancel(`payload ->> 'file' = 'unwanted'`);
  await run(album, { act: () => twice(names(15), add).then(() => twice(names(15), add)) });
  expect(zip).not.toHaveBeenCalled();

  const accepted = new Set(["first", ...names(15)]);
  const race = async (file: string) => (await add(file)) && accepted.add(file);
  await add("last");
  accepted.add("last");
  await run(album, {
    act: () => Promise.all([twice(names(4, "race"), race), twice(["trip"], album.pressDone)]),
  });
  expect(await add("late")).toBe(false);
  expect(zip.mock.calls).toEqual([["trip", [...accepted].toSorted()]]);
  expect(await count("last_error like '%deadlock%'")).toBe(0);
});

test("a digest is due ten minutes after the first notification, and mails each one once", async () => {
  await fixture.rows("insert into users values ('ada'), ('ben')");
  const mail = vi.spyOn(digest.services, "mail").mockResolvedValue();
  await twice(names(10), (id) => digest.notify("ada", id));
  expect(await count("true")).toBe(1);
  expect(await count("available_at - created_at between '599 s' and '601 s'")).toBe(1);

  await makeDue();
  const interrupted = await kill("digest", "service", "mail");
  await digest.notify("ada", "during");
  await run(digest);
  expect(interrupted.slice(0, 2)).toEqual(["ada", names(10)]);
  expect(mail.mock.calls).toEqual([interrupted]);

  await cancel("status = 'queued'");
  await Promise.all([digest.notify("ada", "after"), digest.notify("ben", "other")]);
  await makeDue();
  await run(digest);
  expect(
    mail.mock.calls
      .slice(1)
      .map(([user, ids]) => `${user}: ${ids.join()}`)
      .toSorted(),
  ).toEqual(["ada: after,during", "ben: other"]);
});

test("only the reminder for an event's latest time is sent", async () => {
  const mail = vi.spyOn(reminder.services, "mail").mockResolvedValue();
  const first = inHours(24);
  await reminder.saveEvent("moved", first);
  await twice([2, 48, 72].map(inHours), (time) => reminder.saveEvent("moved", time));
  await twice([first], (time) => reminder.saveEvent("moved", time));
  const due = new Date(first.getTime() - 3_600_000).toISOString();
  expect(await count(`available_at = '${due}'`)).toBe(2);
  for (const id of ["deleted", "cancelled"]) await reminder.saveEvent(id, first);
  await reminder.saveEvent("past", inHours(-1));
  await fixture.rows("delete from events where id = 'deleted'");
  await cancel(`payload ->> 'id' = 'cancelled'`);

  await makeDue();
  const [, , key] = await kill("reminder", "service", "mail");
  await run(reminder);
  expect(mail.mock.calls).toEqual([["moved", first, key]]);

  const soon = inHours(0.5);
  await run(reminder, { act: () => reminder.saveEvent("cancelled", soon) });
  expect(mail.mock.calls.slice(1)).toEqual([["cancelled", soon, expect.any(String)]]);
});

test("several queues share one limit, and an urgent call passes the backlog", async () => {
  const { queue, services } = sharedLimit;
  const lookUp = vi.spyOn(services, "lookUp");
  const save = vi.spyOn(services, "save").mockResolvedValue();
  await queue.enqueueNow(db, "verify", "crashed");
  await kill("sharedLimit", "service", "lookUp");
  await run(sharedLimit, { isOver: async () => save.mock.calls.length === 1 });
  expect(save.mock.calls).toEqual([["crashed", "crashed"]]);

  await fixture.clear();
  lookUp.mockClear();
  await twice(names(110), (address) => queue.enqueueNow(db, "backfill", address));
  const parentsOnly = (children: number) => ({
    options: { queues: ["signups", "bulk"] },
    isOver: async () => (await count("name = 'lookUp'")) === children,
  });
  await run(sharedLimit, parentsOnly(110));
  await twice(["urgent", "unwanted"], (address) => queue.enqueueNow(db, "verify", address));
  await run(sharedLimit, parentsOnly(112));
  await admin.cancel(db, (await queue.enqueueNow(db, "verify", "unwanted")).id);
  await run(sharedLimit, { isOver: async () => save.mock.calls.length >= 100 });
  expect(lookUp).toHaveBeenCalledTimes(100);
  expect(lookUp).toHaveBeenCalledWith("unwanted", expect.anything());
  expect(save).toHaveBeenCalledWith("urgent", "urgent");
  expect(save).not.toHaveBeenCalledWith("unwanted", "unwanted");
});

test("downloads keep to the limit of their host and to that of their customer", async () => {
  const add = (customer: string) => (url: string) =>
    twoLimits.queue.enqueueNow(db, "download", { customer, url });
  const ofOneCustomer = names(60, "https://host").map((host) => `${host}.example/acme`);
  const ofOneHost = names(6, "https://busy.example/");
  await add("other")("https://crashed.example/");
  await kill("twoLimits", "service", "download");
  await twice(ofOneCustomer, add("acme"));
  await twice(ofOneHost, (url) => add(url)(url));
  await add("acme")("https://unwanted.example/");
  await cancel("true");

  const running = new Set<string>();
  const most = { acme: 0, busy: 0 };
  const done: string[] = [];
  twoLimits.services.download = async (url) => {
    running.add(url);
    for (const part of ["acme", "busy"] as const)
      most[part] = Math.max(most[part], [...running].filter((one) => one.includes(part)).length);
    await waitUntil("both limits are reached", () => most.acme >= 10 && most.busy >= 2);
    running.delete(url);
    if (url === ofOneCustomer[0]) throw new Error("HTTP 500");
    done.push(url);
  };
  await run(twoLimits);
  expect(most).toEqual({ acme: 10, busy: 2 });
  // The download that waits for its next try has not blocked its lane.
  const others = [...ofOneCustomer.slice(1), ...ofOneHost, "https://crashed.example/"];
  expect(done.toSorted()).toEqual(others.toSorted());

  const isOver = async () => (await makeDue(), (await count("status = 'failed'")) === 1);
  await run(twoLimits, { isOver });
  expect(await count("name = 'downloadLater'")).toBe(4);
});

test("jobs start in the order of their places", async () => {
  const add = (request: string, options = {}) =>
    place.queue.enqueueNow(db, "exportData", request, options);
  const crashed = await add("crashed");
  await kill("place", "service", "exportData");
  expect(await place.placeInQueue(crashed.id)).toBeUndefined();
  const ids = new Map<string, number>();
  await twice(names(8), async (request) => ids.set(request, (await add(request)).id));
  ids.set("urgent", (await add("urgent", { priority: 1 })).id);
  const delayed = await add("delayed", { delay: { hours: 1 } });
  const unwanted = await add("unwanted", { priority: 1 });
  await admin.cancel(db, unwanted.id);
  for (const { id } of [delayed, unwanted]) expect(await place.placeInQueue(id)).toBeUndefined();

  const promised: string[] = [];
  for (const [request, id] of ids) promised[((await place.placeInQueue(id)) ?? 0) - 1] = request;
  const started: string[] = [];
  place.services.exportData = async (request) => void started.push(request);
  await run(place);
  expect(promised[0]).toBe("urgent");
  expect(started.filter((request) => request !== "crashed")).toEqual(promised);
  expect(started).toHaveLength(10);
});

test("a held tenant's jobs snooze once, until the hold ends or is released", async () => {
  const charged: string[] = [];
  holds.services.charge = async (invoice) => void charged.push(invoice);
  const add = (invoice: string, tenant: string, options = {}) =>
    holds.queue.enqueueNow(db, "charge", invoice, { context: { tenant }, ...options });
  await twice(["acme", "initech"], (tenant) => holds.hold(tenant, inHours(2)));
  await holds.hold("acme", inHours(1));
  await Promise.all(names(10).map((invoice) => add(invoice, "acme")));
  const unwanted = await add("unwanted", "acme");
  await add("delayed", "acme", { delay: { hours: 5 } });
  await add("still held", "initech");
  await add("free", "globex");
  await run(holds);
  expect(charged.splice(0)).toEqual(["free"]);
  const isHeld = "waits_for = 'snooze' and available_at > now() + '110 minutes'";
  expect(await count(`${isHeld} and lease_version = 1`)).toBe(12);

  await admin.cancel(db, unwanted.id);
  await twice(["acme"], holds.release);
  await kill("holds", "service", "charge");
  await makeDue("name = 'wakeHeld'");
  await run(holds);
  expect(charged.toSorted()).toEqual(names(10));
  expect(await count(`status = 'queued' and ${isHeld} and lease_version = 1`)).toBe(1);
});
