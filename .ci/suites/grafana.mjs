// Prints the dashboards as a TypeScript program that only compiles if they match Grafana's own types.
import { readdirSync, readFileSync } from "node:fs";

const directory = new URL("../../deploy/monitoring/grafana/", import.meta.url);
const lines = [
  'import type { Dashboard, GraphFieldConfig } from "@grafana/schema";',
  'import type { Options as Stat } from "@grafana/schema/dist/esm/raw/composable/stat/panelcfg/x/StatPanelCfg_types.gen";',
  'import type { Options as TimeSeries } from "@grafana/schema/dist/esm/raw/composable/timeseries/panelcfg/x/TimeSeriesPanelCfg_types.gen";',
  "// JSON contains the string values of enums rather than their members.",
  "type Json<T> = T extends string ? `${T}` : T extends object ? { [K in keyof T]: Json<T[K]> } : T;",
  "function assertType<T>(_: Json<T>) {}",
];
for (const name of readdirSync(directory)) {
  const dashboard = JSON.parse(readFileSync(new URL(name, directory), "utf8"));
  lines.push(`assertType<Dashboard>(${JSON.stringify(dashboard)});`);
  for (const { type, options, fieldConfig } of dashboard.panels) {
    lines.push(`assertType<Partial<${type === "stat" ? "Stat" : "TimeSeries"}>>(${JSON.stringify(options)});`);
    lines.push(`assertType<GraphFieldConfig>(${JSON.stringify(fieldConfig.defaults.custom ?? {})});`);
  }
}
console.log(lines.join("\n"));
