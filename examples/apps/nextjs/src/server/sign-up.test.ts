import { drainJobs } from "drizzle-queue/testing";
import { expect, test } from "vitest";
import { db } from "@/server/db";
import { letters } from "@/server/db/schema";
import { queue } from "@/server/queue";
import { handlers } from "@/server/queue/handlers";
import { signUp } from "@/server/sign-up";

test("a new user gets a welcome letter", async () => {
  const { id } = await signUp({ name: "Ada" });
  const { errors } = await drainJobs({ queue, db, handlers });
  expect(errors).toEqual([]);
  expect(await db.select().from(letters)).toMatchObject([{ userId: id }]);
});
