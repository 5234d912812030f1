// The events of a trace, for marks on the bars of the waterfall and notes beside them.

import type { Row } from "../ask/api.ts";
import { BODY, levelOf, MARK, SEVERITY_NUMBER, WARN } from "./logs.ts";
import { append, ofTrace, rowsBySpan } from "./lookup.ts";
import { ERROR, type Spans } from "./spans.ts";

/** More marks would lie on each other. */
const EVENTS_MAX = 100_000;
/** Further warnings are shown only in the panel of their span. */
const WARNINGS_MAX = 10_000;
const TEXT_MAX = 120;

/** A logged warning or error, or an exception that the status of its span does not show. */
export interface Warning {
  span: number;
  /** A severity number. */
  level: number;
  /** The type of the exception, or else the beginning of the message. */
  text: string;
}

export interface Events {
  /** The times of the events of each span that has some. Like the starts of spans, they count from `startNanos`. */
  times: Map<number, number[]>;
  /** The most serious comes first. */
  warnings: Warning[];
}

export const NO_EVENTS: Events = { times: new Map(), warnings: [] };

export async function eventsOf(id: string, spans: Spans, signal: AbortSignal): Promise<Events> {
  const [type, message, body, severity, mark] = [
    "exception.type",
    "exception.message",
    BODY,
    SEVERITY_NUMBER,
    MARK,
  ].map((key) => `attr('${key}')`);
  const statement = `SELECT span_id, time, ${mark} AS mark, ${severity} AS severity,
      left(coalesce(${type}, ${message}), ${TEXT_MAX}) AS exception,
      CASE WHEN try_cast(${severity} AS BIGINT) >= ${WARN} THEN left(coalesce(${body}, event_name), ${TEXT_MAX}) END AS body
    FROM events WHERE ${ofTrace(id, spans)} LIMIT ${EVENTS_MAX}`;
  return collected(await rowsBySpan(statement, spans, signal), spans);
}

export function collected(rows: [number, Row][], spans: Spans): Events {
  const events: Events = { times: new Map(), warnings: [] };
  for (const [span, { time, mark, severity, exception, body }] of rows) {
    append(events.times, span, (Number(time) - spans.unixMs(0)) * 1e6 - spans.skew[span]);
    const level = levelOf(Number(severity), Boolean(exception));
    const isLogged = mark !== null && mark !== undefined;
    if ((level >= WARN || exception) && (isLogged || spans.status[span] !== ERROR)) {
      events.warnings.push({ span, level, text: String(exception || body || "").split("\n")[0] });
    }
  }
  events.warnings.sort((a, b) => b.level - a.level || a.span - b.span).splice(WARNINGS_MAX);
  return events;
}
