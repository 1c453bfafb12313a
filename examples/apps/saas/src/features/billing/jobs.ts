import { defineJob } from "drizzle-queue";
import { z } from "zod";

const planChanged = z.object({
  type: z.literal("planChanged"),
  tenant: z.uuid(),
  plan: z.enum(["free", "pro"]),
});

export const messages = { planChanged };

export const jobs = {
  applyPlan: defineJob({
    payload: planChanged,
    on: "planChanged",
    orderingKey: ({ tenant }) => ["plan", tenant], // an upgrade and a downgrade keep their order
    tags: ({ tenant }) => ({ tenant }),
  }),
};
