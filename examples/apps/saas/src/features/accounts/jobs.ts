import { defineJob } from "drizzle-queue";
import { z } from "zod";

const signedUp = z.object({ tenant: z.uuid(), user: z.email() });

export const messages = { signedUp };

export const jobs = {
  onboard: defineJob({
    payload: signedUp,
    on: "signedUp",
    tags: ({ user }) => ({ user }),
  }),
};
