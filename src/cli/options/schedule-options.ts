/** The options with which commands select a user schedule. */
import { hasTenantPrefix } from "../../define/tenant.js";
import { type OptionValues, stringOption, UsageError } from "../command.js";

export const USER_SCHEDULE_OPTIONS = {
  key: stringOption("key", "Select a user schedule by key; pass its job name as the argument"),
  tenant: stringOption("id", "The tenant that --key belongs to"),
} as const;

/** Identifies a user schedule among those of one job. */
export interface UserScheduleKey {
  readonly key: string;
  readonly tenant: string | null;
}

/** @returns Undefined if the command is about a schedule that is defined in code. */
export function parseUserScheduleKey({
  key,
  tenant,
}: OptionValues<typeof USER_SCHEDULE_OPTIONS>): UserScheduleKey | undefined {
  if (key !== undefined) return { key, tenant: tenant ?? null };
  if (tenant === undefined) return undefined;
  throw new UsageError("--tenant selects a user schedule, so it needs --key.");
}

export function describeMissingSchedule(user: UserScheduleKey | undefined): string {
  if (user === undefined) return "schedule not found. See drizzle-queue schedules";
  const hasTenant = user.tenant !== null || hasTenantPrefix(user.key);
  return `no user schedule found with this key. See drizzle-queue user-schedules.${hasTenant ? "" : " If the key belongs to a tenant, add --tenant."}`;
}
