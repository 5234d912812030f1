// Usage: who fills the store, and the ingestion rule that would drop a row.

import { type Row, sql } from "../ask/api.ts";
import { LoadStatus, marked, useLoad } from "../parts/load.tsx";
import { Name } from "../parts/name.tsx";
import { bytes } from "../parts/progress.tsx";
import { type Column, figure, Table } from "../parts/table.tsx";
import { Tabs } from "../parts/tabs.tsx";
import { Take } from "../parts/take.tsx";
import { adjust, usePlace, useRange } from "../place.ts";
import { columns as attributes } from "../search/complete.ts";
import { count, percent, period, type Range, rangeName } from "../time.ts";
import { DropRule } from "../usage/drop.tsx";
import { ROWS_MAX, tableStatement, usageStatement } from "../usage/statements.ts";

const GROUPINGS: [string, string][] = [
  ["service", "Service"],
  ["name", "Span name"],
  ["attribute", "Attribute key"],
];

export function Usage() {
  const { by = "service" } = usePlace().params;
  const within = useRange();
  const known = GROUPINGS.find(([key]) => key === by);
  return (
    <div class="page usage">
      <h1 class="hidden">Usage</h1>
      <div class="facts-bar">
        <Tabs label="Group by" options={GROUPINGS} chosen={by} choose={groupBy} />
        <OtherGrouping value={known ? "" : by} />
        <span class="grow" />
        <Take statement={() => usageStatement(by, within)} name="usage" />
      </div>
      <Report key={by} by={by} heading={known?.[1] ?? by} within={within} />
    </div>
  );
}

function groupBy(by: string) {
  adjust({ by: by === "service" ? "" : by, drop: "" });
}

/** A field for any attribute of resources or spans. */
function OtherGrouping({ value }: { value: string }) {
  const known = useLoad(() => attributes(), []).data ?? [];
  const names = new Set(known.filter(({ scope }) => scope === "resource").map(({ key }) => `resource.${key}`));
  return (
    <form
      class="field"
      onSubmit={(event) => {
        event.preventDefault();
        groupBy(String(new FormData(event.currentTarget).get("by")).trim());
      }}
    >
      <input
        key={value}
        name="by"
        list="groupings"
        defaultValue={value}
        aria-label="Group by an attribute"
        placeholder="Or an attribute: resource.team"
        spellcheck={false}
        autocomplete="off"
        onInput={({ currentTarget }) => names.has(currentTarget.value) && groupBy(currentTarget.value)}
      />
      <datalist id="groupings">
        {[...names].map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
    </form>
  );
}

function Report({ by, heading, within }: { by: string; heading: string; within: Range }) {
  const { params } = usePlace();
  const { drop } = params;
  const when = rangeName(params) ?? period(within, params.tz === "utc");
  const load = useLoad((signal) => sql(tableStatement(by, within), signal), [by, within]);
  const rows = load.data;
  if (!rows) return <LoadStatus load={load} />;
  if (rows.length === 0) return <p class="notice quiet">{when}: no spans in this time range.</p>;
  const [totals] = rows;
  const nameOf = (row: Row) => String(row.value ?? (by === "attribute" ? "(ids, times and names)" : "(none)"));
  const dropped = rows.find((row) => row.rule !== null && row.value !== "" && nameOf(row) === drop);
  const liveSpans = Number(totals.live_spans);
  const isStored = Number(totals.all_stored) > 0;
  const largest = Number(rows[0].share);
  const stored: Column<Row>[] = [
    figure("stored_bytes", "Stored", bytes),
    figure("share", "Share", percent),
    {
      key: "bar",
      name: "",
      kind: "bar minor",
      cell: (row) => <i style={{ width: `${(100 * Number(row.share)) / largest}%` }} />,
    },
  ];
  const columns: Column<Row>[] = [
    {
      key: "value",
      name: heading,
      kind: "fluid",
      value: nameOf,
      cell: (row) => <Name text={nameOf(row)} />,
      tone: (row) => (row.value === null ? "quiet" : ""),
    },
    figure("spans", "Spans", count, "minor"),
    figure("received_bytes", "Received", bytes, isStored ? "minor" : ""),
    ...(isStored ? stored : []),
    {
      key: "rule",
      name: "Rule",
      cell: (row) =>
        row.rule && row.value !== "" ? (
          <button
            class="link"
            type="button"
            aria-label={`Drop ${nameOf(row)}…`}
            onClick={() => adjust({ drop: nameOf(row) })}
          >
            Drop…
          </button>
        ) : null,
    },
  ];
  return (
    <>
      <LoadStatus load={load} />
      <p {...marked(load, "facts-bar")} role="status">
        <span>
          {when}: <b>{bytes(Number(totals.all_received))}</b> received
          {isStored && (
            <>
              , <b>{bytes(Number(totals.all_stored))}</b> stored with indexes and catalog
            </>
          )}
        </span>
        {liveSpans > 0 && (
          <span class="quiet">
            {count(liveSpans)} {liveSpans === 1 ? "span has" : "spans have"} no stored bytes until the next flush.
          </span>
        )}
      </p>
      {dropped && (
        <DropRule
          key={drop}
          name={nameOf(dropped)}
          rule={String(dropped.rule)}
          within={within}
          close={() => adjust({ drop: "" })}
        />
      )}
      <section {...marked(load, "card list")} aria-label="Usage">
        <Table
          label="Usage, table"
          columns={columns}
          rows={rows}
          keyOf={(row) => JSON.stringify(row.value)}
          order={isStored ? "-stored_bytes" : "-received_bytes"}
        />
      </section>
      <p class="hint">
        Only traces that start in this time range count; widen it to see all that is stored. The rows are estimates
        {totals.sampled ? " from a sample" : ""}.
        {Number(totals.all_rows) > ROWS_MAX && ` The table has the largest ${count(ROWS_MAX)} rows. Export to get all.`}
      </p>
    </>
  );
}
