// Spans as the API sends them: OTLP in JSON.

export interface AnyValue {
  stringValue?: string;
  intValue?: string | number;
  doubleValue?: number;
  boolValue?: boolean;
  bytesValue?: string;
  arrayValue?: { values?: AnyValue[] };
  kvlistValue?: { values?: KeyValue[] };
}

export interface KeyValue {
  key: string;
  value?: AnyValue;
}

export interface Event {
  name?: string;
  timeUnixNano?: string;
  attributes?: KeyValue[];
}

export interface Link {
  traceId?: string;
  spanId?: string;
  attributes?: KeyValue[];
}

export interface Span {
  spanId: string;
  name?: string;
  kind?: string | number;
  startTimeUnixNano?: string;
  status?: { code?: string | number; message?: string };
  attributes?: KeyValue[];
  droppedAttributesCount?: number;
  events?: Event[];
  links?: Link[];
}

interface Scope {
  name?: string;
  version?: string;
  attributes?: KeyValue[];
}

export interface Trace {
  resourceSpans?: {
    resource?: { attributes?: KeyValue[] };
    scopeSpans?: { scope?: Scope; spans?: Span[] }[];
  }[];
}

/** A span with what stands above it. */
export interface Found {
  span: Span;
  resource: KeyValue[];
  scope: Scope;
}

export function spansOf(trace: Trace): Found[] {
  return (trace.resourceSpans ?? []).flatMap(({ resource, scopeSpans }) =>
    (scopeSpans ?? []).flatMap(({ scope, spans }) =>
      (spans ?? []).map((span) => ({ span, resource: resource?.attributes ?? [], scope: scope ?? {} })),
    ),
  );
}

/** A value as text. Text within lists is quoted, so that its ends are seen. */
export function valueText(value: AnyValue | undefined, isInner = false): string {
  if (!value) return "";
  if (value.stringValue !== undefined) return isInner ? JSON.stringify(value.stringValue) : value.stringValue;
  if (value.arrayValue) return `[${(value.arrayValue.values ?? []).map((item) => valueText(item, true)).join(", ")}]`;
  if (value.kvlistValue) {
    const items = (value.kvlistValue.values ?? []).map(({ key, value }) => `${key}: ${valueText(value, true)}`);
    return `{ ${items.join(", ")} }`;
  }
  return String(value.intValue ?? value.doubleValue ?? value.boolValue ?? value.bytesValue ?? "");
}

/** The API writes ids in base64, as Protobuf's JSON does; people know them in hexadecimal digits. */
export function hexId(id: string | undefined): string {
  if (!id || /^([0-9a-f]{16}|[0-9a-f]{32})$/i.test(id)) return (id ?? "").toLowerCase();
  return [...atob(id)].map((byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join("");
}
