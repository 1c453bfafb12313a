/**
 * Public entry "drizzle-queue/otel": traces and metrics for OpenTelemetry.
 *
 * @packageDocumentation
 */
export { observeBacklogs, observeSchedules } from "./meters.js";
export { type OpenTelemetryOptions, openTelemetry } from "./open-telemetry.js";
