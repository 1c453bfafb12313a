import { combine, createQueue } from "drizzle-queue";
import { createAdmin } from "drizzle-queue/admin";
import { contextSchema, requests } from "./context.js";
import * as accounts from "./features/accounts/jobs.js";
import * as billing from "./features/billing/jobs.js";
import * as contacts from "./features/contacts/jobs.js";
import * as webhooks from "./features/webhooks/jobs.js";

export const queue = createQueue({
  jobs: combine(accounts.jobs, billing.jobs, contacts.jobs, webhooks.jobs),
  messages: combine(accounts.messages, billing.messages, contacts.messages),
  limits: webhooks.limits,
  context: {
    schema: contextSchema,
    tenant: ({ tenant }) => tenant,
    current: () => requests.getStore(),
  },
});

export const admin = createAdmin({ queue });
