// The queries of the service page. They count requests as Home does, and within the same scan limit.

import { type Row, sql } from "../ask/api.ts";
import { attribute, equalsUntyped, FALLBACKS, quote } from "../ask/traceql.ts";
import {
  type Plan,
  POINTS,
  planOf,
  ROLLUP_COLUMNS,
  requestsQuery,
  type Scope,
  services,
  servicesOf,
  servicesStatement,
  statements,
  type Totals,
  totalsOf,
  UNSET,
} from "../home/data.ts";
import { COLOURED } from "../parts/timeplot.tsx";
import type { Range } from "../time.ts";

/** An attribute can have any cardinality. */
export const GROUPS_MAX = 200;
/** With little traffic, charts use wider steps. Narrow ones would be mostly empty. */
const REQUESTS_PER_POINT = 5;
const POINTS_MIN = 15;

/** Home's plan for the time range, and the interval to scan if rollups cannot answer. */
export interface Source {
  plan: Plan;
  part: Range;
}

export interface Groups {
  plan: Plan;
  scope: Scope;
  /** The busiest first. */
  rows: Totals[];
  isTruncated: boolean;
  /** True if the rows cover only a part of the page's time range. */
  isPart: boolean;
}

/** A key without a scope is looked up on the span and on its resource. Other scopes and intrinsics are not supported. */
export function isGroupable(by: string): boolean {
  return !/^((event|link|instrumentation)\.|(span|trace|event|link):|((span|resource)\.|status|kind|duration)?$)/.test(
    by,
  );
}

export function scopedPlan({ plan, part }: Source, scope: Scope): Plan {
  return {
    ...(plan.isExact || ROLLUP_COLUMNS.has(scope.by) ? plan : planOf(part, 0, plan.requests, Date.now())),
    filled: plan.filled,
    scope,
  };
}

export async function groupsOf(source: Source, scope: Scope, signal: AbortSignal): Promise<Groups> {
  const plan = scopedPlan(source, scope);
  const rows = await sql(`${servicesStatement(plan)} ORDER BY calls DESC, 1 LIMIT ${GROUPS_MAX + 1}`, signal);
  return groupsIn(rows, source, plan, scope);
}

function groupsIn(rows: Row[], source: Source, plan: Plan, scope: Scope): Groups {
  return {
    plan,
    scope,
    rows: rows.slice(0, GROUPS_MAX).map(totalsOf),
    isTruncated: rows.length > GROUPS_MAX,
    isPart: plan.isExact !== source.plan.isExact,
  };
}

/** The groups to chart. The top ones by errors, latency and traffic alternate, so a small failing group is included. */
export function charted(rows: Totals[]): string[] {
  const rankings = (["errors", "p95", "calls"] as const).map((key) =>
    rows.filter((row) => row[key] > 0).sort((a, b) => b[key] - a[key]),
  );
  const names = rows.flatMap((_, rank) => rankings.flatMap((ranking) => ranking[rank]?.name ?? []));
  return [...new Set(names)].slice(0, COLOURED);
}

/** Returns the groups, and the lines of all of them if the same scan can afford these. */
async function groupsWithLines(source: Source, scope: Scope, signal: AbortSignal) {
  const plan = scopedPlan(source, scope);
  // A service has few operations, but an attribute may have a value for each request.
  if (!plan.isExact || !ROLLUP_COLUMNS.has(scope.by)) return { groups: await groupsOf(source, scope, signal) };
  const rows = await sql(`${statements(plan)[0]} ORDER BY calls DESC, 1 LIMIT ${GROUPS_MAX + 1}`, signal);
  return { groups: groupsIn(rows, source, plan, scope), lines: servicesOf(plan, rows) };
}

export async function breakdownOf(source: Source, scope: Scope, signal: AbortSignal) {
  const { groups, lines } = await groupsWithLines(source, scope, signal);
  const values = charted(groups.rows);
  const requests = groups.rows.reduce((sum, { calls }) => sum + calls, 0);
  const points = Math.min(POINTS, Math.max(POINTS_MIN, requests / REQUESTS_PER_POINT));
  const plan = groups.plan.isExact
    ? planOf(groups.plan.range, 0, groups.plan.requests, Date.now(), points)
    : groups.plan;
  if (lines && plan.stepMs === groups.plan.stepMs) {
    return { groups, plan: groups.plan, series: lines.filter(({ name }) => values.includes(name)) };
  }
  const series = values.length > 0 ? await services({ ...plan, scope: { ...scope, values } }, signal) : [];
  return { groups, plan, series };
}

/** The label of a group in tables and charts. */
export function groupLabel(value: string): string {
  return value === UNSET ? "(not set)" : value || '""';
}

/** The condition for the spans of a group. */
export function groupCondition({ service, by }: Scope, value: string): string {
  const [, scope = "", key] = /^(?:(span|resource)\.)?(.*)$/s.exec(by) ?? [];
  const field = attribute(scope, key);
  const has = (field: string) => (value === UNSET ? `${field} = nil` : equalsUntyped(field, value));
  const fallback = FALLBACKS.get(by);
  const own = value === UNSET ? "" : `${field} = ${quote(value)} || `;
  const term = fallback ? `(${own}(${field} = nil && ${has(fallback)}))` : has(field);
  return `resource.service.name = ${quote(service)} && ${by === "name" ? `name = ${quote(value)}` : term}`;
}

/** The search for the requests of a group. */
export function groupQuery(plan: Plan, scope: Scope, value: string): string {
  return requestsQuery(plan, scope.service, groupCondition(scope, value));
}
