// Models: calls of language models by model and service, the calls behind each row, and the most expensive conversations.

import { type Row, sql } from "../ask/api.ts";
import { reasonsOf, spanKey } from "../ask/errors.ts";
import { useKeys } from "../keys.ts";
import { CONVERSATIONS_MAX, conversationHref, mostExpensive, type Summary } from "../models/conversations.ts";
import {
  callsStatement,
  GROUPS_MAX,
  groupsStatement,
  LATEST,
  LISTED_MAX,
  listedGroupsStatement,
  orderOf,
} from "../models/statements.ts";
import { Transcript } from "../models/transcript.tsx";
import { callsText, costText, countText, usageOf, usageText } from "../models/usage.ts";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { type Column, figure, parseOrder, Table } from "../parts/table.tsx";
import { Take } from "../parts/take.tsx";
import { open, place, usePlace, useRange } from "../place.ts";
import { clock, count, duration, percent, type Range, rangeName } from "../time.ts";
import { go, print } from "../url.ts";

const DAY_MS = 86_400_000;
const MINUTE_MS = 60_000;
const NO_MODEL = "(unknown model)";
const UNCOUNTED = "Without counts";

export function Models() {
  const { calls, conversation } = usePlace().params;
  const within = useRange();
  return (
    <div class="page models">
      <h1 class="hidden">Models</h1>
      {conversation ? (
        <Transcript key={conversation} id={conversation} />
      ) : calls ? (
        <Calls within={within} />
      ) : (
        <Groups within={within} />
      )}
    </div>
  );
}

/** The columns for tokens, and for the cost if a row has one. */
function usageColumns(rows: Row[]): Column<Row>[] {
  return [
    figure("input_tokens", "Input tokens"),
    figure("cached_tokens", "Cached input", count, "minor"),
    figure("output_tokens", "Output tokens"),
    ...(rows.some((row) => row.cost !== null) ? [figure("cost", "Cost", costText)] : []),
  ];
}

function Groups({ within }: { within: Range }) {
  const load = useLoad((signal) => sql(listedGroupsStatement(within), signal), [within]);
  const all = load.data;
  if (!all) return <LoadStatus load={load} />;
  if (all.length === 0) return <NoCalls />;
  const rows = all.slice(0, GROUPS_MAX);
  const total = usageOf(rows[0], "all_");
  const hrefOf = ({ model, service }: Row, calls: string) =>
    print(go(place(), "models", { calls, model: String(model), service: String(service) }));
  const columns: Column<Row>[] = [
    {
      key: "model",
      name: "Model",
      value: (row) => row.model,
      cell: (row) => (
        <a class="cover" href={hrefOf(row, "all")}>
          <b>{row.model || NO_MODEL}</b>
          <span class="below quiet">{row.service}</span>
        </a>
      ),
    },
    { key: "service", name: "Service", kind: "minor", value: (row) => row.service, cell: (row) => row.service },
    figure("calls", "Calls"),
    {
      key: "errors",
      name: "Errors",
      isNumber: true,
      value: (row) => row.error_ratio,
      cell: (row) =>
        row.errors === 0 ? (
          "0 %"
        ) : (
          <a class="over" href={hrefOf(row, "failed")} title={`${count(Number(row.errors))} failed`}>
            {percent(Number(row.error_ratio))}
          </a>
        ),
      tone: (row) => (row.errors === 0 ? "quiet" : "errors"),
    },
    figure("p50_nanos", "p50", duration, "minor"),
    figure("p95_nanos", "p95", duration, "minor"),
    ...usageColumns(rows),
    ...(total.uncounted > 0 ? [figure("uncounted", UNCOUNTED, count, "minor")] : []),
  ];
  return (
    <>
      <div {...marked(load, "facts-bar")}>
        <span role="status">
          <b>{callsText(total)}</b>: {usageText(total)}
        </span>
        <span class="grow" />
        <Take statement={() => groupsStatement(within)} name="models" />
      </div>
      <section {...marked(load, "card list")} aria-label="Models">
        <Table
          label="Models, table"
          columns={columns}
          rows={rows}
          keyOf={({ model, service }) => JSON.stringify([model, service])}
          order="-calls"
        />
      </section>
      {all.length > GROUPS_MAX && (
        <p class="hint">The table has the top {count(GROUPS_MAX)} model and service pairs. Export to get all.</p>
      )}
      {total.uncounted > 0 && (
        <p class="hint">
          Tokens and costs are too low, because some calls have no token counts. If their spans have dropped attributes,
          raise <code>OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT</code> in the sender.
        </p>
      )}
      {total.unpriced > 0 && (
        <p class="hint">
          Costs require a price for the model in the <code>llm.prices</code> setting.
        </p>
      )}
      <Conversations within={within} />
    </>
  );
}

function Conversations({ within }: { within: Range }) {
  const here = usePlace();
  const load = useLoad((signal) => mostExpensive(within, signal), [within]);
  if (!load.data) return <LoadStatus load={load} />;
  const { conversations, hasMore, totals } = load.data;
  const unlisted = conversations.reduce((rest, row) => rest - row.callsWithoutCounts, totals.callsWithoutCounts);
  const hasCosts = conversations.some(({ cost }) => cost !== null);
  const number = (name: string, show: (row: Summary) => string, kind = ""): Column<Summary> => {
    return { key: name, name, kind, isNumber: true, cell: show };
  };
  const columns: Column<Summary>[] = [
    {
      key: "conversation",
      name: "Conversation",
      cell: ({ id }) => (
        <a class="cover" href={conversationHref(here, id)}>
          <b>{id}</b>
        </a>
      ),
    },
    { key: "by", name: "Service", kind: "minor", cell: (row) => row.service },
    {
      key: "began",
      name: "Start",
      kind: "minor",
      cell: (row) => clock(row.startUnixNano / 1e6, here.params.tz === "utc", true),
    },
    number("Turns", (row) => count(row.turns), "minor"),
    number("Calls", (row) => count(row.calls)),
    { ...number("Errors", (row) => count(row.errors), "minor"), tone: (row) => (row.errors ? "errors" : "quiet") },
    number("Input tokens", (row) => countText(row.inputTokens)),
    number("Output tokens", (row) => countText(row.outputTokens), "minor"),
  ];
  if (hasCosts) {
    const isLow = (row: Summary) => row.cost !== null && row.callsWithoutCounts + row.callsWithoutPrice > 0;
    columns.push(number("Cost", (row) => `${isLow(row) ? "≥ " : ""}${costText(row.cost)}`));
  }
  if (conversations.some((row) => row.callsWithoutCounts > 0)) {
    columns.push(number(UNCOUNTED, (row) => count(row.callsWithoutCounts), "minor"));
  }
  const title = hasCosts ? "Most expensive conversations" : "Conversations with the most tokens";
  return (
    <>
      <div class="facts-bar later">
        <h2>{title}</h2>
      </div>
      <section {...marked(load, "card list")} aria-label={title}>
        <Table label="Conversations, table" columns={columns} rows={conversations} keyOf={({ id }) => id} />
      </section>
      {hasMore && <p class="hint">Showing the first {CONVERSATIONS_MAX}, by their calls in this time range.</p>}
      {unlisted > 0 && (
        <p class="hint">
          The other conversations have {callsText({ calls: unlisted })} without token counts, so they may cost more.
        </p>
      )}
    </>
  );
}

function Calls({ within }: { within: Range }) {
  const here = usePlace();
  const { model = "", service = "", calls, sort = "", tz } = here.params;
  const order = orderOf(parseOrder(sort));
  const statement = callsStatement(within, { model, service, isFailed: calls === "failed" }, order);
  const load = useLoad((signal) => sql(`${statement} LIMIT ${LISTED_MAX + 1}`, signal), [statement, within]);
  const all = load.data;
  const reasons = useLoad((signal) => all && reasonsOf(all, signal), [all]).data;
  const back = go(here, "models");
  useKeys({ Escape: () => open(back) });
  const rows = all?.slice(0, LISTED_MAX) ?? [];
  const columns: Column<Row>[] = [
    {
      key: "start_time",
      name: "Start",
      value: (row) => row.start_time,
      cell: (row) => (
        <a class="cover" href={print(go(here, "trace", { span: String(row.span_id) }, String(row.trace_id)))}>
          {clock(Number(row.start_time), tz === "utc", true)}
        </a>
      ),
    },
    { key: "root", name: "Trace", kind: "minor", cell: (row) => <b>{row.root_name ?? row.trace_id}</b> },
    figure("duration_nanos", "Duration", duration),
    {
      key: "status",
      name: "Status",
      kind: rows.some(({ status }) => status === "error") ? "fluid" : "minor",
      value: (row) => row.status,
      cell: (row) => reasons?.get(spanKey(row)) || row.status,
      tone: (row) => (row.status === "error" ? "errors" : "quiet"),
    },
    ...usageColumns(rows),
  ];
  return (
    <>
      <div class="facts-bar">
        <a class="link" href={print(back)}>
          ← All models
        </a>
        <h2>
          {calls === "failed" ? "Failed calls" : "Calls"} to <b>{model || NO_MODEL}</b>
          {service && " by "}
          <b>{service}</b>
        </h2>
        <span class="grow" />
        <Take statement={(isWhole) => (isWhole ? statement : `${statement} LIMIT ${LISTED_MAX}`)} name="calls" />
      </div>
      <LoadStatus load={load} />
      {all?.length === 0 && <p class="notice quiet">No calls in this time range.</p>}
      {rows.length > 0 && (
        <section {...marked(load, "card list")} aria-label="Calls">
          <Table
            label="Calls, table"
            columns={columns}
            rows={rows}
            keyOf={(row) => `${row.trace_id}${row.span_id}`}
            order="-start_time"
            isOrdered
          />
        </section>
      )}
      {all && all.length > LISTED_MAX && (
        <p class="hint">Showing the first {LISTED_MAX}. Click a column header to sort all calls.</p>
      )}
    </>
  );
}

function NoCalls() {
  const here = usePlace();
  const latest = useLoad((signal) => sql(LATEST, signal), []).data?.[0];
  const end = Math.ceil(Number(latest?.start_time)) + MINUTE_MS;
  return (
    <section class="card empty">
      <h2>No LLM calls in {rangeName(here.params)?.toLowerCase().replace("last", "the last") ?? "this time range"}.</h2>
      <p>
        An LLM call is a span with a model name or token count in its OpenTelemetry (<code>gen_ai.…</code>) or
        OpenInference (<code>llm.…</code>) attributes.
      </p>
      {latest && (
        <a class="btn main" href={print(go(here, "models", { from: String(end - DAY_MS), to: String(end) }))}>
          Show the day up to the call at {clock(Number(latest.start_time), here.params.tz === "utc")}
        </a>
      )}
    </section>
  );
}
