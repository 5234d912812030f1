// Handles the input of a search box, which the server translates to TraceQL.

import { json } from "../ask/api.ts";
import { type Load, useLoad } from "../parts/load.tsx";

/** A query begins with a filter, an aggregate or a comment. `{"error": …` is a piece of a message. */
const TRACEQL = /^[\s(]*(\{(?!\s*["'][^"']*["']\s*:)|(count|avg|min|max|sum|by|select)\(.*\{|\/[/*].*\{)/s;
const RETRY_MS = 2000;

/** True if the input is meant as TraceQL, even if it is still incomplete. */
export function isTraceql(typed: string): boolean {
  return TRACEQL.test(typed);
}

/** The answer of `/api/traceql/typed`. */
export interface Reading {
  /** Null if the input can only be a text. */
  query: string | null;
  /** The search for the input as a text. */
  text: string;
  /** The search for traces in which each condition holds on some span. */
  across: string | null;
  /** The input as the fields of `by()`. */
  fields: string | null;
  hint: string | null;
}

export function readingOf(typed: string, signal: AbortSignal): Promise<Reading> {
  return json(`/api/traceql/typed?${new URLSearchParams({ q: typed })}`, signal);
}

export interface Input {
  typed: string;
  /** The TraceQL to run. Undefined until the server has answered, unless TraceQL or nothing was typed. */
  query?: string;
  isText: boolean;
  reading?: Reading;
  load: Load<Reading>;
}

export function useInput(typed: string): Input {
  const load = useLoad(
    (signal) => (typed && typed !== "{ }" ? readingOf(typed, signal) : undefined),
    [typed],
    (reading) => (reading ? 0 : RETRY_MS),
  );
  const reading = load.state === "done" ? load.data : undefined;
  if (!typed || isTraceql(typed)) return { typed, query: typed, isText: false, reading, load };
  return { typed, query: reading?.query ?? reading?.text, isText: !reading?.query, reading, load };
}
