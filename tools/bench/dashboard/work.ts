/** What the benchmark measures: every page, command, admin method and test helper. */
import { CHANGING_CALLS, READING_CALLS } from "./calls.js";

const search = (text: string): string => `/search?q=${text}`;

/** `{…}` stands for the id of a job of the scene. */
const PAGES = [
  "/",
  "/?period=week",
  "/?failed=all",
  "/recent",
  ...["queued", "running", "done", "failed", "cancelled"].map((status) => `/jobs?status=${status}`),
  "/jobs?status=queued&retrying=true",
  "/jobs?status=queued&queue=mails",
  "/jobs?status=queued&queue=webhooks&limitKey=umbrella",
  "/jobs?status=done&name=sendReceipt",
  "/jobs?status=done&name=nightlyBilling",
  "/recent?name=nightlyBilling",
  "/jobs?status=failed&count=all",
  "/jobs?status=failed&where=orderId=8812",
  "/jobs?status=done&where=orderId=8812",
  ...["hooli", "shop-7"].flatMap((tenant) =>
    ["", "&status=failed", "&retrying=true"].map((filter) => `/jobs?tag=tenant=${tenant}${filter}`),
  ),
  search("8812"),
  search("pat@example.com"),
  search("sendReceipt 8812"),
  search("order 8812"),
  search("tenant:acme 8812"),
  search("receipt-8812"),
  search("{receipt of order 8812}"),
  search("acme"),
  search("nobody@example.com"),
  "/jobs/{receipt of order 8812}",
  "/jobs/{mail behind a rate limit}",
  "/jobs/{job behind a per-key limit}",
  "/jobs/{job behind a failed job}",
  "/jobs/{order that awaits approval}",
  "/jobs/{run with 24 children}",
  "/jobs/{long export}",
  "/all-queues",
  "/workers",
  "/limits",
  "/activity",
  "/activity?period=day",
  "/activity?period=day&sort=run-change",
  "/activity?period=week",
  "/activity?period=week&queue=reports&name=buildReport",
  "/schedules",
  "/definitions",
];

/** Pages that a read-only user may not open. */
const FORMS = [
  "/enqueue?name=sendReceipt",
  "/edit-payload?name=sendReceipt&job={receipt of order 8812}",
  "/send?message=approved&key=901&job={order that awaits approval}",
];

const COMMANDS = [
  "status",
  "status --period week",
  "doctor",
  "jobs",
  "jobs --status queued",
  "jobs --status running",
  "jobs --status failed",
  "jobs --retrying",
  "jobs --status done --name nightlyBilling",
  "jobs --tag tenant=shop-7",
  "jobs --status done --where orderId=8812",
  "job {receipt of order 8812}",
  "job {mail behind a rate limit}",
  "job {job behind a per-key limit}",
  "failures",
  "journal",
  "journal --name nightlyBilling",
  "limits",
  "schedules",
  "user-schedules",
  "check app.ts",
  "studio",
  "sql",
  "init --dry-run",
  "build worker.ts",
];

/** These need more than the grants of the `viewer` role, as even a dry run of an erasure does. */
const CHANGING_COMMANDS = [
  "worker worker.ts",
  "dev worker.ts",
  "cancel {new queued job} --yes",
  "cancel --tag tenant=bench --include-scheduled --yes",
  "requeue {new failed job} --yes",
  "requeue --tag tenant=bench --yes",
  "run-now {new queued job}",
  "skip {new failed job}",
  "update {new queued job} --priority 1",
  "reschedule {new queued job} --delay 2h",
  "delete {new failed job} --yes",
  "delete --status failed --tag tenant=bench --yes",
  "erase-tenant shop-7 --dry-run",
  "erase-tenant acme --dry-run",
  "erase-tenant bench --yes",
  "pause-queue mails",
  "resume-queue mails",
  "pause-jobs sendReceipt",
  "resume-jobs sendReceipt",
  "set-limit payments --running 2",
  "reset-limit payments",
  "set-throttle mails --for 5m",
  "clear-throttle mails",
  "pause-schedule billing",
  "resume-schedule billing",
  "run-schedule purge-carts worker.ts",
  "remove-schedule billing",
];

const CHANGES = [...CHANGING_COMMANDS, ...Object.keys(CHANGING_CALLS)];

/** Each label is a page's path, a command's arguments or a call. Changes come last. */
export function listWork(isViewer: boolean): readonly string[] {
  const reads = [...PAGES, ...COMMANDS, ...Object.keys(READING_CALLS)];
  return isViewer ? reads : [...reads, ...FORMS, ...CHANGES];
}

export const isChange = (label: string): boolean => CHANGES.includes(label);
