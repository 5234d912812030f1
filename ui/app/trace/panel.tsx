// The panel beside the waterfall: all attributes of the selected span, or what alike spans share.

import { useEffect, useMemo, useState } from "preact/hooks";
import { sql } from "../ask/api.ts";
import { type AnyValue, type Found, hexId, type KeyValue, valueText } from "../ask/otlp.ts";
import { percentile, text, time, weighted } from "../ask/sql.ts";
import { attribute, quote } from "../ask/traceql.ts";
import { Dropped, isMessageEvent, isMessageKey } from "../models/said.tsx";
import { Copy } from "../parts/copy.tsx";
import { useLoad } from "../parts/load.tsx";
import { Name } from "../parts/name.tsx";
import { place } from "../place.ts";
import { settings } from "../settings.ts";
import { count, duration, exact } from "../time.ts";
import { go, print } from "../url.ts";
import { CallOfModel } from "./conversation.tsx";
import { useFound } from "./found.ts";
import { atOnce } from "./headline.ts";
import { LinksOfSpan, PointsHere } from "./linked.tsx";
import type { Loaded } from "./loaded.ts";
import { ERROR, isInHeading, type LogRecord, recordOf, WARN } from "./logs.ts";
import { Long, VALUE_MAX } from "./long.tsx";
import { type Stack, stacksOf } from "./stacks.tsx";
import { outlastedText, selfTimeText } from "./timing.ts";

/** Attributes of more alike spans are not compared. */
const COMPARED_MAX = 5000;
/** Up to this many different texts of alike spans are shown. */
const TEXTS_MAX = 3;
/** Texts that are together longer than this stand on lines of their own. */
const LINE_MAX = 34;
const BARS = 30;
/** Longer values get no link to a search, because nobody could read the query. */
const QUERIED_MAX = 300;
/** The heading of a log record has this much of its body, and of its exception. */
const HEADING_MAX = 200;

interface Props {
  loaded: Loaded;
  span: number;
  /** How many alike spans the row stands for. */
  members: number;
  colour: string;
  showAll: () => void;
  /** Is called with the stack traces that belong below the waterfall. */
  showStacks: (stacks: Stack[]) => void;
}

export function Panel(props: Props) {
  return props.members > 1 ? <Alike {...props} /> : <Single {...props} />;
}

function Heading({ loaded: { spans }, span, colour }: Props) {
  const [service, name] = spans.labels(span);
  return (
    <header>
      <h2>
        <span class="dot" style={{ background: colour }} />
        <Name text={name} />
      </h2>
      <span class="quiet">{service}</span>
    </header>
  );
}

/** Passes on the stack traces of those of the spans that are selected, and returns their texts. */
function useStacks(found: Found[] | null, { showStacks }: Props, isSelected: (span: Found) => boolean): Set<string> {
  const stacks = useMemo(() => stacksOf(found?.filter(isSelected) ?? []), [found]);
  useEffect(() => {
    showStacks(stacks);
    return () => showStacks([]);
  }, [stacks]);
  return new Set(stacks.map(({ text }) => text));
}

function Single(props: Props) {
  const { loaded, span } = props;
  const { id: traceId, spans, tree } = loaded;
  const id = spans.spanId(span);
  const { found, problem } = useFound(traceId, `{ span:id = "${id}" }`);
  const it = found?.find((found) => hexId(found.span.spanId) === id);
  const stacks = useStacks(found, props, (other) => hexId(other.span.spanId) === id);
  const failure = loaded.failures.get(span);
  const code = failure?.code ? `Failed with ${failure.code}` : failure && "Failed, without a message or a status code";
  const status = it && (it.span.status?.message || failure?.message || code);
  const isSaid = ({ key }: KeyValue) => isMessageKey(key);
  const isBelow = ({ value }: KeyValue) => stacks.has(valueText(value));
  const said = it?.span.attributes?.filter(isSaid) ?? [];
  // A logged warning is usually the reason why the span was selected, so it comes first.
  const hasWarning = it?.span.events?.some((event) => (recordOf(event)?.level ?? 0) >= WARN);
  return (
    <aside class="card det" aria-label="Selected span">
      <Heading {...props} />
      <p class="say">
        <b>{duration(spans.duration[span])}</b>, starts at {duration(spans.start[span] - spans.from)}.{" "}
        {selfTimeText(spans, span)}
        {spans.path[span] > 0 && (
          <>
            , <span class="figure">{duration(spans.path[span])}</span> of it on the critical path
          </>
        )}
        . {outlastedText(spans, tree, span)}
      </p>
      {status && (
        <p class="say bad">
          <Long text={status} />
        </p>
      )}
      {problem && <p class="notice bad">{problem}</p>}
      {it && (
        <>
          {hasWarning && <Events it={it} isBelow={isBelow} />}
          {Boolean(it.span.droppedAttributesCount) && (
            <p class="say">
              <Dropped attributes={it.span.droppedAttributesCount} />
            </p>
          )}
          <CallOfModel loaded={loaded} span={span} hasMessages={said.length > 0} />
          <LinksOfSpan loaded={loaded} span={span} it={it} />
          <Attributes
            title="Attributes"
            scope="span"
            attributes={it.span.attributes?.filter((one) => !isSaid(one) && !isBelow(one))}
          />
          {said.length > 0 && <AsSent attributes={said} />}
          {!hasWarning && <Events it={it} isBelow={isBelow} />}
          <PointsHere loaded={loaded} span={span} />
          <Attributes title="Resource" scope="resource" attributes={it.resource} />
          <Attributes title="Scope" attributes={scopeOf(it)} />
        </>
      )}
      {!it && !problem && <p class="quiet">Loading attributes…</p>}
      <h3>Span</h3>
      <table>
        <tbody>
          <tr>
            <th scope="row">duration</th>
            <td>{exact(spans.duration[span])}</td>
          </tr>
          <tr>
            <th scope="row">span ID</th>
            <td class="mono">
              {id} <Copy text={id} what="span id" />
            </td>
          </tr>
          {spans.orphans.includes(span) && (
            <tr>
              <th scope="row">parent</th>
              <td>missing</td>
            </tr>
          )}
          {tree.parent[span] !== span && (
            <tr>
              <th scope="row">parent</th>
              <td>
                <Name text={spans.labels(tree.parent[span])[1]} />
              </td>
            </tr>
          )}
        </tbody>
      </table>
      {it && <Elsewhere {...props} it={it} />}
    </aside>
  );
}

/** The attributes with messages. They may be thousands, so they are drawn only on request. */
function AsSent({ attributes }: { attributes: KeyValue[] }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <details onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary class="quiet">Raw messages</summary>
      {isOpen && <Attributes title="Message attributes" scope="span" attributes={attributes} />}
    </details>
  );
}

function scopeOf({ scope }: Found): KeyValue[] {
  const own = [
    ["name", scope.name],
    ["version", scope.version],
  ].filter(([, value]) => value);
  const fields = own.map(([key, value]) => ({ key: key as string, value: { stringValue: value } }));
  return [...fields, ...(scope.attributes ?? [])];
}

interface AttributesProps {
  title: string;
  /** The scope in TraceQL. Without one the values lead nowhere. */
  scope?: string;
  attributes?: KeyValue[];
}

function Attributes({ title, scope, attributes }: AttributesProps) {
  if (!attributes?.length) return null;
  return (
    <>
      <h3>{title}</h3>
      <table>
        <tbody>
          {attributes.map(({ key, value }) => (
            <tr key={key}>
              <Key name={key} />
              <Value text={valueText(value)} href={scope && value ? alikeOf(scope, key, value) : undefined} />
            </tr>
          ))}
        </tbody>
      </table>
    </>
  );
}

/** A search for spans with the same value; lists and maps have none. */
function alikeOf(scope: string, key: string, value: AnyValue): string | undefined {
  const constant =
    value.stringValue !== undefined
      ? quote(value.stringValue)
      : (value.intValue ?? value.doubleValue ?? value.boolValue)?.toString();
  if (constant === undefined || constant.length > QUERIED_MAX) return undefined;
  return print(go(place(), "search", { q: `{ ${attribute(scope, key)} = ${constant} }` }));
}

function Key({ name }: { name: string }) {
  return (
    <th scope="row">
      <Name text={name} />
    </th>
  );
}

/** A value as text. Statements and other long ones get the room they need. */
function Value({ text, href }: { text: string; href?: string }) {
  const isLong = text.length > LINE_MAX || text.includes("\n");
  return (
    <td class={isLong ? "wrap" : ""} dir="auto">
      {href && text.length <= VALUE_MAX ? (
        <a href={href} title="Search spans with this value">
          {text || "(empty)"}
        </a>
      ) : (
        <Long text={text} />
      )}
    </td>
  );
}

function Events({ it: { span }, isBelow }: { it: Found; isBelow: (attribute: KeyValue) => boolean }) {
  if (!span.events?.length) return null;
  // If the span has no start, times count from its first event.
  const start = BigInt(span.startTimeUnixNano ?? 0) || BigInt(span.events[0].timeUnixNano ?? 0);
  const since = (time?: string) => Number(BigInt(time ?? 0) - start);
  return (
    <>
      <h3>Events</h3>
      {span.events.map((event, at) => {
        const record = recordOf(event);
        // The conversation above shows the messages.
        const isSaid = isMessageEvent(event);
        return (
          <details key={`${at} ${event.timeUnixNano}`} open={span.events?.length === 1 && !(record && isSaid)}>
            <summary>
              <span class="quiet">{duration(since(event.timeUnixNano))}</span>{" "}
              {record && !isSaid ? <Logged name={event.name} record={record} /> : event.name || "(no name)"}
            </summary>
            <table>
              <tbody>
                {(event.attributes ?? [])
                  .filter((one) => !isBelow(one) && !(record && isInHeading(one.key)))
                  .map(({ key, value }) => (
                    <tr key={key}>
                      <Key name={key} />
                      <Value text={valueText(value)} />
                    </tr>
                  ))}
              </tbody>
            </table>
          </details>
        );
      })}
    </>
  );
}

/** The heading of an event that was a log record. */
function Logged({ name = "", record: { level, severity, body, exception } }: { name?: string; record: LogRecord }) {
  const texts = [/^(log|exception)$/.test(name) ? "" : name, exception.endsWith(body) ? "" : body, exception];
  const lines = texts.filter(Boolean).map((text) => {
    const line = text.slice(0, HEADING_MAX).split("\n")[0];
    return line.length < text.trimEnd().length ? `${line}…` : line;
  });
  return (
    <span class="logged">
      {severity && <span class={level >= ERROR ? "severity serious" : "severity"}>{severity.slice(0, 20)} </span>}
      {lines.join(" · ") || name}
    </span>
  );
}

/** Links of the configuration whose fields this span all has. */
function Elsewhere({ loaded: { id: traceId, spans }, span, it }: Props & { it: Found }) {
  const start = spans.unixMs(spans.recordedStart(span));
  const fields = new Map<string, string>([
    ["trace_id", traceId],
    ["span_id", spans.spanId(span)],
    ["name", spans.nameOf(span)],
    ["start_ms", String(Math.floor(start))],
    ["end_ms", String(Math.ceil(start + spans.duration[span] / 1e6))],
  ]);
  for (const { key, value } of it.span.attributes ?? [])
    fields.set(key, valueText(value)).set(`span.${key}`, valueText(value));
  for (const { key, value } of it.resource) fields.set(`resource.${key}`, valueText(value));
  const links = settings.links.flatMap(({ name, url }) => {
    const names = [...url.matchAll(/\{([^{}]+)\}/g)].map(([, name]) => name);
    if (!names.every((name) => fields.has(name))) return [];
    return [{ name, url: url.replace(/\{([^{}]+)\}/g, (_, name) => encodeURIComponent(fields.get(name) ?? "")) }];
  });
  if (links.length === 0) return null;
  return (
    <div class="go">
      {links.map(({ name, url }) => (
        <a key={name} class="btn" href={url} target="_blank" rel="noreferrer noopener">
          {name} ↗
        </a>
      ))}
    </div>
  );
}

function Alike(props: Props) {
  const { span, members, colour, showAll } = props;
  const { id: traceId, spans, tree } = props.loaded;
  const all: number[] = [];
  for (let at = span; at < tree.alikeAfter[span]; at = tree.after[at]) all.push(at);
  const durations = Float64Array.from(all, (at) => spans.duration[at]).sort();
  const summed = durations.reduce((sum, nanos) => sum + nanos, 0);
  const onPath = all.reduce((sum, at) => sum + tree.path[at], 0);
  const together = atOnce(spans, all);
  const isCompared = members <= COMPARED_MAX;
  const parent = spans.spanId(tree.parent[span]);
  const query = isCompared ? `{ name = ${quote(spans.nameOf(span))} && span:parentID = "${parent}" }` : "";
  const { found, problem } = useFound(traceId, query);
  const ids = new Set(all.map((at) => spans.spanId(at)));
  useStacks(found, props, ({ span }) => ids.has(hexId(span.spanId)));
  const { same, different } = compared((found ?? []).filter(({ span }) => ids.has(hexId(span.spanId))));
  const path = onPath >= 0.99 * summed ? "all of it" : onPath > 0 ? duration(onPath) : "none of it";
  return (
    <aside class="card det" aria-label="Selected spans">
      <Heading {...props} />
      <p class="say">
        {count(members)} spans, {together === 1 ? "sequential" : `up to ${count(together)} concurrent`}. Total{" "}
        {duration(summed)}, {path} on the critical path.
      </p>
      <Distribution durations={durations} colour={colour} />
      {problem && <p class="notice bad">{problem}</p>}
      {query && !found && !problem && <p class="quiet">Comparing their attributes…</p>}
      {!isCompared && <p class="quiet">Attributes of more than {count(COMPARED_MAX)} spans are not compared.</p>}
      {same.length > 0 && <h3>Common attributes</h3>}
      <table>
        <tbody>
          {same.map(([key, value]) => (
            <tr key={key}>
              <Key name={key} />
              <Value text={value} />
            </tr>
          ))}
        </tbody>
      </table>
      {different.length > 0 && <h3>Differing attributes</h3>}
      <table>
        <tbody>
          {different.map(([key, what]) => (
            <tr key={key}>
              <Key name={key} />
              <Value text={what} />
            </tr>
          ))}
        </tbody>
      </table>
      <InOtherTraces {...props} />
      <div class="go">
        <button class="btn" type="button" onClick={showAll}>
          Show all {count(members)}
        </button>
      </div>
    </aside>
  );
}

const HOUR_MS = 3_600_000;

/** How many such spans other traces have, and how long each takes there. */
function InOtherTraces({ loaded: { id: traceId, spans }, span }: Props) {
  const [service, name] = [spans.serviceOf(span), spans.nameOf(span)];
  const start = Number(spans.startNanos / 1_000_000n);
  const statement = `SELECT ${percentile("spans", 0.5)} AS median, ${percentile("spans", 0.95)} AS p95, ${weighted()} AS traces,
      ${percentile("nanos", 0.5)} AS nanos
    FROM (SELECT count(weight) AS spans, avg(duration_nanos) AS nanos, max(weight) AS weight FROM spans WHERE name = ${text(name)}
      AND coalesce("resource.service.name", '') = ${text(service)} AND trace_id <> ${text(traceId)}
      AND start_time >= ${time(start - HOUR_MS)} AND start_time < ${time(start + HOUR_MS)} GROUP BY trace_id)`;
  const { state, data } = useLoad((signal) => sql(statement, signal), [statement]);
  const row = state === "done" && data?.[0];
  if (!row || Number(row.traces) === 0) return null;
  return (
    <>
      <h3>In {count(Number(row.traces))} other traces within an hour</h3>
      <table>
        <tbody>
          <tr>
            <th scope="row">spans per trace</th>
            <td>
              median {count(Math.round(Number(row.median)))}, p95 {count(Math.round(Number(row.p95)))}
            </td>
          </tr>
          <tr>
            <th scope="row">span duration</th>
            <td>median {duration(Number(row.nanos))}</td>
          </tr>
        </tbody>
      </table>
    </>
  );
}

/** Attributes with one value on all of the spans, and how the others differ. */
export function compared(spans: Found[]): { same: [string, string][]; different: [string, string][] } {
  const values = new Map<string, string[]>();
  for (const { span } of spans) {
    for (const { key, value } of span.attributes ?? []) {
      const known = values.get(key);
      if (known) known.push(valueText(value));
      else values.set(key, [valueText(value)]);
    }
  }
  const same: [string, string][] = [];
  const different: [string, string][] = [];
  for (const [key, all] of values) {
    const distinct = new Set(all);
    if (distinct.size === 1 && all.length === spans.length) {
      same.push([key, all[0]]);
      continue;
    }
    const numbers = all.map(Number);
    const areNumbers = all.every((text) => text !== "") && numbers.every(Number.isFinite);
    const missing = spans.length - all.length;
    const what = areNumbers
      ? `${Math.min(...numbers)} to ${Math.max(...numbers)}`
      : distinct.size === 1
        ? all[0].slice(0, 40)
        : frequent(all);
    different.push([key, missing > 0 ? `${what}, not on ${count(missing)}` : what]);
  }
  return { same, different };
}

/** Says which texts several spans have, the most frequent first. */
function frequent(texts: string[]): string {
  const times = new Map<string, number>();
  for (const text of texts) times.set(text, (times.get(text) ?? 0) + 1);
  const ordered = [...times].sort(([, one], [, other]) => other - one);
  if (ordered.length > TEXTS_MAX) return `${count(ordered.length)} values, such as ${ordered[0][0]}`;
  const lines = ordered.map(([text, times]) => `${count(times)} × ${text}`);
  return lines.join(", ").length > LINE_MAX ? lines.join("\n") : lines.join(", ");
}

function Distribution({ durations, colour }: { durations: Float64Array; colour: string }) {
  const longest = durations[durations.length - 1];
  const median = durations[durations.length >> 1];
  const bars = new Array<number>(BARS).fill(0);
  for (const nanos of durations) bars[Math.min(BARS - 1, Math.floor((nanos / (longest || 1)) * BARS))]++;
  const most = Math.max(...bars);
  return (
    <figure>
      <svg
        viewBox="0 0 300 31"
        preserveAspectRatio="none"
        role="img"
        aria-label={`Durations of ${durations.length} spans`}
      >
        {bars.map((bar, at) => (
          <rect
            key={at}
            x={at * 10}
            width="9"
            y={31 - (31 * bar) / most}
            height={(31 * bar) / most}
            style={{ fill: colour }}
          />
        ))}
      </svg>
      <figcaption>
        <span>0</span>
        <span>median {duration(median)}</span>
        <span>{duration(longest)}</span>
      </figcaption>
    </figure>
  );
}
