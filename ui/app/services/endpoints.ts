// Tells apart the servers that share a host, such as a cache and a database on `localhost`.

import type { Row } from "../ask/api.ts";
import { endpointCondition, targetOf } from "../ask/targets.ts";

export interface Endpoint {
  /** The host, with its port if it has several servers. Incidents name their origins in the same way. */
  address: string;
  /** The name of the node. It includes the database system if no port identifies the server. */
  label: string;
  /** TraceQL that selects the calls. */
  condition: string;
}

/** Returns the server that each row calls. A row with `systems` is the sum of several servers. */
export function endpointsOf(rows: Row[]): Endpoint[] {
  const calls = rows.map((row) => {
    const target = targetOf(String(row.target));
    const [, host = target.name, inName = ""] = /^([^:]*|\[.*\]):(\d+)$/.exec(target.name) ?? [];
    const port = (inName || String(row.port ?? "")).replace(/^(80|443)$/, "");
    return { ...target, row, host, inName, port, system: typeof row.db === "string" ? row.db : "" };
  });
  // Some drivers record no port. Other callers of the same system may.
  const located = calls.map((call) => {
    const alike = calls.filter(({ host, system, port }) => host === call.host && system === call.system && port);
    const isUnambiguous = call.system && new Set(alike.map(({ port }) => port)).size === 1;
    return isUnambiguous ? { ...call, port: alike[0].port } : call;
  });
  return located.map(({ row, name, condition, host, inName, port, system }) => {
    if (row.systems) return { address: name, label: `${name} (${row.systems})`, condition };
    const servers = new Set(located.filter((it) => it.host === host).map((it) => it.port || it.system));
    // A call with neither a port nor a system may go to any of them.
    servers.delete("");
    if (servers.size < 2) return { address: name, label: name, condition };
    const address = port ? `${host}:${port}` : host;
    // A row from rollups alone has no column `port`.
    const needsPort = !inName && "port" in row;
    return {
      address,
      label: port || !system ? address : `${host} (${system})`,
      condition: needsPort ? `(${condition} && ${endpointCondition(String(row.port ?? ""), system)})` : condition,
    };
  });
}
