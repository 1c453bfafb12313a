/** The real Prometheus exporter, and `promtool` with the rules of examples/prometheus. */
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { metrics } from "@opentelemetry/api";
import { PrometheusExporter } from "@opentelemetry/exporter-prometheus";
import { MeterProvider } from "@opentelemetry/sdk-metrics";
import { onTestFinished } from "vitest";
import { findProgram, pathsOf, requireInCi } from "../support/programs.js";

/** The example's rules, with the limited and throttled queues of test/admin/alarms named as the guide says. */
export const RULES = readFileSync(
  new URL("../../examples/prometheus/alerts.yaml", import.meta.url),
  "utf8",
).replaceAll('~"imports"', '~"imports|api"');

const promtool = findProgram(pathsOf("promtool"));
export const hasPromtool = requireInCi("promtool", promtool !== undefined);

export type Labels = Readonly<Record<string, string>>;

export interface Sample {
  readonly metric: string;
  readonly labels: Labels;
  readonly value: number;
}

/** A series with one value for each minute. It is missing wherever a value is undefined. */
export interface Series extends Omit<Sample, "value"> {
  readonly values: readonly (number | undefined)[];
}

/** Registers the exporter until the test ends. Returns a function that scrapes it. */
export async function startExporter(): Promise<() => Promise<Sample[]>> {
  const exporter = new PrometheusExporter({ preventServerStart: true });
  metrics.setGlobalMeterProvider(new MeterProvider({ readers: [exporter] }));
  const server = createServer((request, response) =>
    exporter.getMetricsRequestHandler(request, response),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  onTestFinished(() => {
    metrics.disable();
    server.close().closeAllConnections();
  });
  return async () => {
    const response = await fetch(
      `http://127.0.0.1:${(server.address() as AddressInfo).port}/metrics`,
    );
    const lines = (await response.text()).matchAll(/^(\w+)\{(.*)\} (\S+)/gm);
    return [...lines].map(([, metric = "", labels = "", value]) => ({
      metric,
      labels: Object.fromEntries(
        [...labels.matchAll(/(\w+)="([^"]*)"/g)].map(([, name = "", text = ""]) => [name, text]),
      ),
      value: Number(value),
    }));
  };
}

const formatLabels = (labels: Labels): string =>
  `{${Object.entries(labels)
    .map(([name, text]) => `${name}="${text}"`)
    .join()}}`;

/** Returns "ok" if exactly these alerts fire in the last minute, and no other alert at any time. */
export function checkAlerts(series: readonly Series[], alerts: readonly Labels[]): string {
  const lastMinute = Math.max(...series.map(({ values }) => values.length)) - 1;
  const firing = 'ALERTS{alertstate="firing"}';
  const test = {
    interval: "1m",
    input_series: series.map(({ metric, labels, values }) => ({
      series: metric + formatLabels(labels),
      values: values.map((value) => value ?? "stale").join(" "),
    })),
    promql_expr_test: [firing, `max_over_time(${firing}[1y])`].map((query) => ({
      expr: `sum without (alertstate) (${query})`,
      eval_time: `${lastMinute}m`,
      exp_samples: alerts.map((labels) => ({ labels: formatLabels(labels), value: 1 })),
    })),
  };
  const folder = mkdtempSync(join(tmpdir(), "drizzle-queue-promtool-"));
  onTestFinished(() => rmSync(folder, { recursive: true }));
  const path = join(folder, "test.yaml");
  writeFileSync(join(folder, "alerts.yaml"), RULES);
  writeFileSync(path, JSON.stringify({ rule_files: ["alerts.yaml"], tests: [test] }));
  const { status, stdout, stderr } = spawnSync(promtool ?? "promtool", ["test", "rules", path], {
    encoding: "utf8",
  });
  return status === 0 ? "ok" : stdout + stderr;
}
