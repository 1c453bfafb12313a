import { defineJob } from "drizzle-queue";
import { z } from "zod";
import * as billing from "../billing/jobs.js";
import * as contacts from "../contacts/jobs.js";

export const jobs = {
  deliverWebhook: defineJob({
    payload: z.union([billing.messages.planChanged, contacts.messages.contactsSynced]),
    on: ["planChanged", "contactsSynced"],
    queue: "webhooks",
    limitKey: (_, { tenant }) => tenant,
    timeout: { seconds: 10 },
  }),
};

export const limits = {
  webhooks: { perKey: { running: 1, starts: { count: 60, per: { minutes: 1 } } } },
};
