// The same trace as a table of its operations and as a graph of its services.

import { useMemo } from "preact/hooks";
import { text } from "../ask/sql.ts";
import { LoadStatus, useLoad } from "../parts/load.tsx";
import { type Column, Table } from "../parts/table.tsx";
import { Take } from "../parts/take.tsx";
import { place } from "../place.ts";
import { edgesOfTrace, type Pair } from "../services/data.ts";
import { Graph } from "../services/graph.tsx";
import { count, duration, percent } from "../time.ts";
import { go, print } from "../url.ts";
import { type Group, groupsOf } from "./groups.ts";
import type { Loaded } from "./loaded.ts";
import type { Spans } from "./spans.ts";
import type { Tree } from "./tree.ts";

interface TableProps {
  loaded: Loaded;
  colourOf: (service: string) => string;
  select: (span: number) => void;
}

export function TraceTable({ loaded: { id, spans }, colourOf, select }: TableProps) {
  const groups = useMemo(() => groupsOf(spans), [spans]);
  const path = groups.reduce((sum, group) => sum + group.path, 0);
  const figure = (key: "spans" | "total" | "self" | "path" | "errors", name: string): Column<Group> => ({
    key,
    name,
    isNumber: true,
    kind: key === "spans" || key === "path" ? "" : "minor",
    value: (group) => group[key],
    cell: (group) => (key === "spans" || key === "errors" ? count(group[key]) : duration(group[key])),
  });
  const columns: Column<Group>[] = [
    {
      key: "operation",
      kind: "fluid",
      name: "Service and operation",
      value: ({ service, name }) => `${service} ${name}`,
      cell: ({ service, name, longest }) => (
        <button type="button" class="cover" onClick={() => select(longest)}>
          <i class="dot" style={{ background: colourOf(service) }} />
          <b>{service.slice(0, 100)}</b> {name.slice(0, 160) || "(no name)"}
        </button>
      ),
    },
    figure("spans", "Spans"),
    figure("total", "Total"),
    figure("self", "Self time"),
    figure("path", "Critical path"),
    {
      ...figure("path", "% of critical path"),
      key: "share",
      kind: "minor",
      cell: (group) => percent(group.path / Math.max(1, path)),
      tone: () => "quiet",
    },
    { ...figure("errors", "Errors"), tone: ({ errors }) => (errors > 0 ? "bad" : "") },
  ];
  return (
    <div class="other-view">
      <Table
        label="Operations"
        columns={columns}
        rows={groups}
        keyOf={({ service, name }) => `${service} ${name}`}
        order="-path"
      />
      <Take statement={() => `SELECT * FROM span_tree(${text(id)}) ORDER BY ordinal`} name={id} />
    </div>
  );
}

export function TraceServices({ id, spans, tree }: { id: string; spans: Spans; tree: Tree }) {
  const load = useLoad((signal) => edgesOfTrace(id, signal), [id]);
  const pairs = load.state === "done" ? load.data : undefined;
  if (!pairs) return <LoadStatus load={load} />;
  if (pairs.length === 0) return <p class="notice quiet">This trace has no calls between services.</p>;
  /** Leads to the first span of an edge. The sender of a message need not be its parent. */
  const hrefOf = ({ client, server }: Pair) => {
    const caller = spans.services.all.indexOf(client);
    const callee = spans.services.all.indexOf(server);
    const called = tree.parent.findIndex(
      (parent, span) => spans.service[span] === callee && spans.service[parent] === caller,
    );
    const span = called >= 0 ? called : Math.max(0, spans.service.indexOf(callee));
    return print(go(place(), "trace", { span: spans.spanId(span) }, id));
  };
  return (
    <div class="other-view">
      <Graph pairs={pairs} focus="" hrefOf={hrefOf} />
    </div>
  );
}
