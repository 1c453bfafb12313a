/** Runs a recipe's own jobs, and hangs after their effect, before it is recorded. */
import process from "node:process";
import { FailJob } from "drizzle-queue";
import { createDrain } from "drizzle-queue/drain";
import { createWorker } from "drizzle-queue/worker";
import { db } from "../../../examples/recipes/db.js";
import { report } from "../../support/report.js";
import type { RunOptions } from "./app.js";
import { type Operation, openLedger } from "./ledger.js";

function hang(): Promise<never> {
  report({ type: "stuck" });
  return new Promise(() => {});
}

const recipes: Record<string, () => Promise<object>> = {
  async "payment-key"() {
    const { queue, handlers, services } = await import("../../../examples/recipes/payment-key.js");
    const { charge } = services;
    services.charge = (cents, key) => charge(cents, key).then(hang);
    return { queue, handlers };
  },
  async "payment-ledger"() {
    const { queue, handlers, services } = await import("../../../examples/recipes/payment-key.js");
    const [file = "", operation] = process.argv.slice(4);
    const ledger = openLedger(file);
    ledger.faults[operation as Operation] = hang;
    Object.assign(services, ledger.services);
    if (operation === "refund") services.ship = () => Promise.reject(new FailJob("Out of stock."));
    return { queue, handlers };
  },
};

const [runner, name = ""] = process.argv.slice(2);
const options = { ...((await recipes[name]?.()) as RunOptions), db, instrumentation: [] };
if (runner === "worker") await createWorker(options).start();
else await createDrain({ ...options, maxDuration: { minutes: 5 } }).now();
