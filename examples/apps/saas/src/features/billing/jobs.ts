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
    orderingKey: () => "plan", // a tenant's upgrade and downgrade keep their order
  }),
};
