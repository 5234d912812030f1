// The remote side of a client span, according to OpenTelemetry's current and earlier semantic conventions.

import { DATABASE_KEYS, HOST_KEYS, PORT_KEYS, URL_KEYS } from "./conventions.ts";
import { text } from "./sql.ts";
import { oneOf, quote } from "./traceql.ts";

/** The first attribute that is present names the target. */
const KEYS = [...HOST_KEYS, ...URL_KEYS, ...DATABASE_KEYS];

function attributeValue(key: string): string {
  const value = `attr(${text(`span.${key}`)})`;
  return `nullif(${URL_KEYS.includes(key) ? `split_part(split_part(${value}, '?', 1), '/', 3)` : value}, '')`;
}

/** SQL for the target as `key=value`, or null if the span names none. */
export const TARGET = `coalesce(${KEYS.map((key) => `${text(`${key}=`)} || ${attributeValue(key)}`).join(", ")})`;

/** SQL for the port, or null if no attribute has it. */
export const PORT = `coalesce(${PORT_KEYS.map(attributeValue).join(", ")})`;

/** Reads a value of {@link TARGET}. `condition` is the TraceQL that selects calls to it. */
export function targetOf(cell: string): { name: string; condition: string } {
  const [key] = cell.split("=", 1);
  const value = cell.slice(key.length + 1);
  if (!URL_KEYS.includes(key)) return { name: value, condition: `span.${key} = ${quote(value)}` };
  // A URL can contain credentials.
  const name = value.slice(value.lastIndexOf("@") + 1);
  return { name, condition: `span.${key} =~ "[^/]*//([^/]*@)?${oneOf([name]).slice(1, -1)}([/?].*)?"` };
}
