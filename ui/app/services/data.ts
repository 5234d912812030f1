// The data of the page of services: the edges of `dependency_graph()`.

import type { Incident } from "../ask/analysis.ts";
import { type Row, sql } from "../ask/api.ts";
import { ERROR_RATIO, text, within } from "../ask/sql.ts";
import { oneOf } from "../ask/traceql.ts";
import { latestPart, MINUTE_MS, series, volume } from "../ask/volume.ts";
import { isShared } from "../home/incident.ts";
import { duration, type Range, wholeSteps } from "../time.ts";

export interface Pair {
  client: string;
  server: string;
  calls: number;
  errors: number;
  errorRatio: number;
  /** Nanoseconds. */
  p50: number;
  p95: number;
  p99: number;
  /** The p99 of the client spans, in nanoseconds. The other percentiles are those of the callee. */
  callerP99?: number;
  /** Only for a queue: how long its messages waited, in nanoseconds. */
  wait?: { p50: number; p95: number };
  /** Set if the callee is not an instrumented service. */
  dependency?: { type: "database" | "host"; name: string };
  /** The searches for its calls, and for the failed ones. The edges of a single trace have none. */
  query?: string;
  failedQuery?: string;
}

/** A crawler or webhook sender can call any number of hosts. */
const PEERS_MAX = 500;
/** The most spans that are scanned for latencies. Counts come from rollups, and always cover the whole range. */
const SCANNED_MAX = 20_000_000;
const COUNTS = `client, server, connection_type, calls, errors, ${ERROR_RATIO}`;
const LATENCIES = "p50_nanos, p95_nanos, p99_nanos, caller_p99_nanos, wait_p50_nanos, wait_p95_nanos";
const TYPES: Record<string, "database" | "host" | undefined> = { database: "database", virtual_node: "host" };

export function graphStatement(query: string, range: Range, columns = `${COUNTS}, ${LATENCIES}`): string {
  return `SELECT ${columns}\nFROM dependency_graph(${query ? text(query) : "NULL"}, ${within(range)})`;
}

/** Returns all edges between services, and one more than the most edges to peers. Those of `service` come first. */
function edgeRows(query: string, range: Range, columns: string, signal: AbortSignal, service?: string, where = "") {
  const isPeer = "connection_type IN ('database', 'virtual_node')";
  const own = service === undefined ? "" : `client = ${text(service)} DESC, `;
  const rank = `row_number() OVER (PARTITION BY ${isPeer} ORDER BY ${own}errors DESC, calls DESC, client, server) AS place`;
  const ranked = graphStatement(query, range, `${columns}, query, failed_query, ${rank}`);
  return sql(
    `SELECT * FROM (${ranked}${where}) WHERE NOT (${isPeer}) OR place <= ${PEERS_MAX + 1} ORDER BY 1, 2, 3`,
    signal,
  );
}

/** Returns the edges of `service`, or all edges if `pairsOf` needs them to tell one of its peers from a service. */
async function edgeRowsAround(query: string, range: Range, columns: string, signal: AbortSignal, service: string) {
  // The server skips the other edges only if the filter is directly on the function.
  const where = ` WHERE client = ${text(service)} OR server = ${text(service)}`;
  const rows = await edgeRows(query, range, columns, signal, service, where);
  const services = servicesOf(rows);
  const peers = [...new Set(rows.map(({ server }) => String(server)))].filter((name) => !services.has(name));
  if (peers.length === 0) return rows;
  const counts = series(
    `{ resource.service.name =~ ${oneOf(peers)} } | count_over_time()`,
    wholeSteps(range, MINUTE_MS),
  );
  const namesakes = await sql(`SELECT value FROM ${counts} WHERE value > 0`, signal);
  return namesakes.length === 0 ? rows : edgeRows(query, range, columns, signal, service);
}

function servicesOf(rows: Row[]) {
  return new Set(rows.flatMap((row) => (TYPES[String(row.connection_type)] ? row.client : [row.client, row.server])));
}

function pairsOf(rows: Row[]): Pair[] {
  const services = servicesOf(rows);
  return rows.map((row): Pair => {
    const nanos = (column: string) => Number(row[`${column}_nanos`] ?? Number.NaN);
    const type = TYPES[String(row.connection_type)];
    const name = String(row.server);
    return {
      client: String(row.client),
      // A database may have the name of a service.
      server: type && services.has(name) ? `${name} (${type})` : name,
      calls: Number(row.calls),
      errors: Number(row.errors),
      errorRatio: Number(row.error_ratio),
      p50: nanos("p50"),
      p95: nanos("p95"),
      p99: nanos("p99"),
      callerP99: nanos("caller_p99") || undefined,
      wait: row.connection_type === "messaging_system" ? { p50: nanos("wait_p50"), p95: nanos("wait_p95") } : undefined,
      dependency: type && { type, name },
      query: row.query?.toString(),
      failedQuery: row.failed_query?.toString(),
    };
  });
}

/**
 * The edges of the service map, or at least those of `service`. `warning` says if some are missing, or if latencies
 * cover only a part of the time.
 */
export async function edgesOf(query: string, range: Range, signal: AbortSignal, service?: string) {
  const isSmall = Boolean(query) || service !== undefined;
  const counted = isSmall ? undefined : await volume(range, signal);
  const part = counted && counted.spans > SCANNED_MAX ? latestPart(counted, SCANNED_MAX) : undefined;
  const columns = `${COUNTS}, ${LATENCIES}`;
  const [timed, totals] = await Promise.all([
    service === undefined
      ? edgeRows(query, part ?? range, columns, signal)
      : edgeRowsAround(query, range, columns, signal, service),
    part && edgeRows(query, range, COUNTS, signal),
  ]);
  const edgeOf = (row: Row) => JSON.stringify([row.client, row.server, row.connection_type]);
  const latencies = new Map(timed.map((row) => [edgeOf(row), row]));
  const rows = totals?.map((row) => ({ ...latencies.get(edgeOf(row)), ...row })) ?? timed;
  const isKept = (row: Row) => !TYPES[String(row.connection_type)] || Number(row.place) <= PEERS_MAX;
  const isCut = rows.some((row) => !isKept(row) && (service === undefined || row.client === service));
  const warnings = [
    part && `Latencies cover ${duration((part.to - part.from) * 1e6)} of the latest calls.`,
    isCut && `Showing the ${PEERS_MAX} database and host edges with the most errors and calls.`,
  ];
  return { edges: pairsOf(rows.filter(isKept)), warning: warnings.filter(Boolean).join(" ") };
}

/** The edges between the services of one trace. */
export async function edgesOfTrace(id: string, signal: AbortSignal): Promise<Pair[]> {
  return pairsOf(
    await sql(
      `SELECT *, ${ERROR_RATIO} FROM service_graph(${text(id)}) ORDER BY client, server, connection_type`,
      signal,
    ),
  );
}

/** Two services can have both calls and a queue between them. */
export function keyOf({ client, server, wait }: Pair): string {
  return JSON.stringify([client, server, wait !== undefined]);
}

/** Some libraries record a host with its port, and others without. */
function isSameHost(one: string, other: string): boolean {
  const host = (address: string) => address.replace(/:\d+$/, "");
  return one === other || host(one) === other || one === host(other);
}

/** Returns the most important incident that originates in a node of the map. */
export function incidentAt(
  service: string,
  incidents: Incident[],
  dependency?: Pair["dependency"],
): Incident | undefined {
  return incidents.find(({ origin }) =>
    dependency
      ? isShared(origin) && isSameHost(origin.name ?? "", dependency.name)
      : !isShared(origin) && origin.service === service,
  );
}
