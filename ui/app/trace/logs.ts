// Log records that were attached to spans as events: their severity, their body and their exception.

import { type Event, valueText } from "../ask/otlp.ts";

export const BODY = "log.body";
export const SEVERITY_NUMBER = "log.severity_number";
const SEVERITY_TEXT = "log.severity_text";
/** Marks an event that was a log record. Its value only orders the records. */
export const MARK = "skein.log";
/** OpenTelemetry's severities. Each has four numbers, counted from 1. */
const SEVERITIES = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"];
export const WARN = 13;
export const ERROR = 17;

/** Returns the name of a severity number, or an empty text if it has none. */
export function severityName(number: number): string {
  return SEVERITIES[Math.floor((number - 1) / 4)] ?? "";
}

/** Returns how serious an event is, as a severity number. An exception without a severity counts as an error. */
export function levelOf(severity: number, hasException: boolean): number {
  return severityName(severity) ? severity : hasException ? ERROR : 0;
}

export interface LogRecord {
  level: number;
  /** The sender's name of the severity, or else the standard one. Empty if the record has no severity. */
  severity: string;
  body: string;
  /** The type and the message of its exception. */
  exception: string;
}

/** Returns undefined for an event that the span has recorded itself. */
export function recordOf({ attributes = [] }: Event): LogRecord | undefined {
  const text = (key: string) => valueText(attributes.find((attribute) => attribute.key === key)?.value);
  if (!text(MARK)) return undefined;
  const number = Number(text(SEVERITY_NUMBER));
  const exception = [text("exception.type"), text("exception.message")].filter(Boolean).join(": ");
  const severity = text(SEVERITY_TEXT).toUpperCase() || severityName(number);
  return { level: levelOf(number, exception !== ""), severity, body: text(BODY), exception };
}

/** Whether an attribute of a log record is left out of its table, because its heading has the same. */
export function isInHeading(key: string): boolean {
  return [MARK, SEVERITY_NUMBER, SEVERITY_TEXT].includes(key);
}
