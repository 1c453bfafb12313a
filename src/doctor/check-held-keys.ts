import type { Examined, Finding } from "./finding.js";

/** Reports each ordering key that a failed job holds: it never goes on by itself. */
export async function checkHeldKeys({ admin, db }: Examined): Promise<readonly Finding[]> {
  return (await admin.listHeldUpKeys(db))
    .filter(({ head }) => head.status === "failed")
    .map(({ queue, orderingKey, waiting, head: { id, name } }) => ({
      level: "warning",
      check: "held_keys",
      fact: `Job ${id} ("${name}") has failed and holds ordering key "${orderingKey}" in queue "${queue}". Jobs that wait for it: ${waiting}${waiting >= 1_000 ? " or more" : ""}.`,
      remedy: `See drizzle-queue job ${id}. To run it again: drizzle-queue requeue ${id}. To go on without it: drizzle-queue skip ${id}`,
    }));
}
