import { z } from "zod";

export const env = z
  .object({
    DATABASE_URL: z.string().min(1),
    TOKEN_SECRET: z.string().min(1),
    BILLING_SECRET: z.string().min(1),
    PORT: z.coerce.number().default(3000),
    PROBE_PORT: z.coerce.number().default(3001),
  })
  .parse(process.env);
