/** An incident as plain text, with a command in place of each of the dashboard's links and buttons. */

import { splitTenantPrefix } from "../../define/tenant.js";
import { formatTime, shellQuote, type TextSegment } from "../../feature-admin/format.js";
import { describeIncident, describeJobSet } from "./describe.js";
import type { Action, Incident, JobSet } from "./incident.js";

const READ_ONLY: readonly Action["command"][] = ["job", "jobs", "schedules", "user-schedules"];

export function formatAction(
  action: Omit<Action, "options"> & { readonly options?: Action["options"] | JobSet["filter"] },
): string {
  const { command, target, options = {} } = action;
  const flags = Object.entries(options).flatMap(([option, value]) => {
    const flag = `--${option.replace(/[A-Z]/g, "-$&").toLowerCase()}`;
    if (value === undefined || value === true) return value ? flag : [];
    // Otherwise a value that starts with a dash would be read as a flag.
    return `${flag}${String(value).startsWith("-") ? "=" : " "}${shellQuote(String(value))}`;
  });
  const targets = target === undefined ? [] : [shellQuote(String(target))];
  const words = targets[0]?.match(/^'?-/) ? [...flags, "--", ...targets] : [...targets, ...flags];
  return ["drizzle-queue", command, ...words].join(" ");
}

/** Words a sentence as plain text, with its names in quotes and its times in UTC. */
export function toPlainText(text: readonly TextSegment[], now: Date): string {
  const words = text.map((segment) => {
    if (typeof segment === "string") return segment;
    if (segment.kind === "time") return formatTime(segment.at, now);
    if (segment.kind === "job") return `Job ${segment.id} ("${segment.name}")`;
    if (segment.kind === "id") return segment.id;
    if (!("text" in segment)) return "";
    const [key, tenant] = splitTenantPrefix(segment.text);
    return tenant === undefined ? `"${key}"` : `"${key}" (tenant ${tenant})`;
  });
  return words.join("");
}

export function describeForTerminal(
  incident: Incident,
  now: Date,
  reader: "monitor" | "operator" = "operator",
): Readonly<Record<"fact" | "remedy", string>> {
  const { jobs, actions } = incident;
  const { fact, advice, ifIntended } = describeIncident(incident, now);
  const fixes = actions.filter(({ command }) => !READ_ONLY.includes(command));
  const reads = actions.filter((action) => !fixes.includes(action));
  // A semicolon that is copied with a command does no harm, unlike a full stop.
  const commands = [
    ...(fixes.length > 0 ? [`run: ${fixes.map(formatAction).join(" or ")}`] : []),
    ...jobs.map(
      (set) =>
        `to list the ${describeJobSet(set, incident)}: ${formatAction({ command: "jobs", options: set.filter })}`,
    ),
    ...reads.map((action) => `for details: ${formatAction(action)}`),
  ].join("; ");
  const remedy = [
    reader === "monitor" && ifIntended
      ? `${ifIntended} Otherwise ${advice.charAt(0).toLowerCase()}${advice.slice(1)}`
      : advice,
    commands.charAt(0).toUpperCase() + commands.slice(1),
  ];
  return { fact: toPlainText(fact, now), remedy: remedy.join(" ").trimEnd() };
}
