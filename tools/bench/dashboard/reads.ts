/** What the benchmark measures: every page of the dashboard, and every command that only reads. */
import type { Landmark } from "../../shop/database.js";

/** A page's path, which starts with a slash, or a command's arguments, separated by spaces. */
export interface Read {
  readonly label: string;
  readonly input: string;
}

export const isPage = ({ input }: Read): boolean => input.startsWith("/");

const search = (text: string): string => `/search?q=${text}`;

/** `{…}` stands for the job id of a landmark. */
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

/** `init`, `build` and `sql` are missing because they read no jobs. */
const COMMANDS = [
  "status",
  "status --period week",
  "doctor",
  "jobs",
  "jobs --status queued",
  "jobs --status failed",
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
];

/** Even a dry run reads tables that the `viewer` role may not. */
const ERASURES = ["erase-tenant shop-7 --dry-run", "erase-tenant acme --dry-run"];

export const listInputs = (isViewer: boolean): readonly string[] =>
  isViewer ? [...PAGES, ...COMMANDS] : [...PAGES, ...FORMS, ...COMMANDS, ...ERASURES];

/** @throws If the input names a landmark that the shop lacks. */
export function toRead(label: string, landmarks: ReadonlyMap<Landmark, number>): Read {
  const input = label.replace(/\{(.+?)\}/g, (_, landmark: Landmark) => {
    const id = landmarks.get(landmark);
    if (id === undefined) throw new Error(`The shop has no ${landmark}.`);
    return String(id);
  });
  return { label, input };
}
