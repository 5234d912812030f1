// Which columns the table of spans has, and in which order.

import { servicesIn } from "../ask/traceql.ts";
import { remember, remembered } from "../memory.ts";

/** Columns that each table has, before and behind the attributes. */
const BEFORE = ["start_time", "duration_nanos", "resource.service.name", "name", "status"];
const BEHIND = ["trace_id"];
const ALWAYS = [...BEFORE, ...BEHIND];

/**
 * All columns in their order. `chosen` has the attributes that the reader added; once the reader has moved
 * a column, it has all columns. `named` has the attributes that the query names, and those that differ.
 */
export function columnsOf(chosen: string[], named: string[]): string[] {
  const isWhole = chosen.some((column) => ALWAYS.includes(column));
  const all = isWhole ? [...chosen, ...named] : [...BEFORE, ...named, ...chosen, ...BEHIND];
  return [...new Set(all)];
}

/** The columns of {@link columnsOf} that are attributes of the spans. */
export function attributesAmong(columns: string[]): string[] {
  return columns.filter((column) => !ALWAYS.includes(column));
}

/** The service whose spans a query looks for; empty if there is none, or any. */
export function serviceOf(query: string): string {
  return servicesIn(query)[0] ?? "";
}

/** Returns true if a difference is in an attribute of the spans that `query` lists, and not of another service. */
export function isOwnAttribute({ key, service }: { key: string; service: string | null }, query: string): boolean {
  return /^(span|resource)\.[^"]*$/.test(key) && (service ?? "") === serviceOf(query);
}

/** The columns that the reader chose for a service, as they stand in the address. */
export function keptColumns(service: string): string {
  return service && remembered(`columns.${service}`);
}

export function keepColumns(service: string, columns: string) {
  if (service) remember(`columns.${service}`, columns);
}
