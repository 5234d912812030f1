// The status code of a failed span, for lists in which the span has no message.

import { text } from "./sql.ts";

const GRPC_CODES = `OK CANCELLED UNKNOWN INVALID_ARGUMENT DEADLINE_EXCEEDED NOT_FOUND ALREADY_EXISTS PERMISSION_DENIED
  RESOURCE_EXHAUSTED FAILED_PRECONDITION ABORTED OUT_OF_RANGE UNIMPLEMENTED INTERNAL UNAVAILABLE DATA_LOSS
  UNAUTHENTICATED`.split(/\s+/);

/** The attributes that hold a status code. The first that is present counts. */
export const CODES: [string, (value: string) => string][] = [
  // Failed gRPC calls have the HTTP status 200, so their own code comes first.
  ["rpc.grpc.status_code", (value) => `gRPC ${GRPC_CODES[Number(value)] ?? value}`],
  ["rpc.response.status_code", (value) => `RPC ${value}`],
  ["http.response.status_code", (value) => `HTTP ${Number(value) || value}`],
  ["http.status_code", (value) => `HTTP ${Number(value) || value}`],
  ["db.response.status_code", (value) => `code ${value}`],
  ["process.exit.code", (value) => `exit ${value}`],
  ["error.type", (value) => value],
];

/** SQL for the code of a span as `key=value`. It is null if the span has none. */
export const CODE = `coalesce(${CODES.map(([key]) => `${text(`${key}=`)} || attr(${text(`span.${key}`)})`).join(", ")})`;

export interface Code {
  key: string;
  value: string;
  /** Such as `HTTP 503`. */
  text: string;
}

/** Reads a value of {@link CODE}. */
export function codeOf(cell: unknown): Code | undefined {
  const [key, show] = CODES.find(([key]) => String(cell).startsWith(`${key}=`)) ?? [];
  if (!key || !show) return undefined;
  const value = String(cell).slice(key.length + 1);
  return { key, value, text: show(value) };
}
