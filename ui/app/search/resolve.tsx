// Resolves a link that says how to derive its search from a query: with `where`, `follow` or `why`.

import { useLayoutEffect } from "preact/hooks";
import { sql } from "../ask/api.ts";
import { rewrite, type Term } from "../ask/rewrite.ts";
import { LoadStatus, useLoad } from "../parts/load.tsx";
import { adjust, usePlace, useRange } from "../place.ts";
import type { Range } from "../time.ts";
import { LONGEST, matches, printBox } from "./data.ts";

type Params = Record<string, string>;

export function isUnresolved({ where, follow, why }: Params): boolean {
  return Boolean(where || follow || why);
}

/** The value of a difference may be on other spans of the traces. Then the search goes on at these. */
async function followed(q: string, terms: Term[], isChart: boolean, range: Range, signal: AbortSignal) {
  const { query } = await rewrite(q, { where: terms }, signal);
  const found = await sql(`SELECT 1 FROM ${matches(query, range)} LIMIT 1`, signal);
  if (found.length === 0) return (await rewrite(q, { related: terms }, signal)).query;
  return isChart ? q : query;
}

/** Shows an incident's spans among the healthy ones, as a selection. */
async function withBaseline(q: string, during: string, signal: AbortSignal): Promise<Params> {
  const { symptom } = await rewrite(q, {}, signal);
  if (!symptom) return {};
  const [from, to] = during.split(",").map(Number);
  const { baseline, shortestNanos } = symptom;
  const box = { from, to, shortest: shortestNanos ?? 0, longest: LONGEST, isError: shortestNanos === null };
  return { q: baseline, sel: printBox({ ...box, isIncident: true }), during: "", as: "" };
}

async function resolved(params: Params, range: Range, signal: AbortSignal): Promise<Params> {
  const { q = "{ }", where, follow, during = "", as } = params;
  if (where) return { q: (await rewrite(q, { where: JSON.parse(where) }, signal)).query };
  if (follow) return { q: await followed(q, JSON.parse(follow), as === "series", range, signal) };
  return withBaseline(q, during, signal);
}

export function Resolve() {
  const { params } = usePlace();
  const range = useRange();
  const load = useLoad((signal) => resolved(params, range, signal), [JSON.stringify(params)]);
  useLayoutEffect(() => {
    if (load.state === "done") adjust({ ...load.data, where: "", follow: "", why: "" });
  }, [load.state]);
  return (
    <div class="search waiting">
      <h1 class="hidden">Search</h1>
      <LoadStatus load={load} />
    </div>
  );
}
