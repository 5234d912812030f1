// Whether the bar offers the view Models. Most tenants call no language model, and should not see it.

import { useEffect, useState } from "preact/hooks";
import { sql } from "../ask/api.ts";
import { time } from "../ask/sql.ts";
import { range } from "../time.ts";
import type { Place } from "../url.ts";

/** True once a time range of the page had a call. It stays true for this tenant, so that the bar does not flicker. */
export function useHasModels({ page, params }: Place): boolean {
  const { from = "", to = "", tenant = "" } = params;
  const [foundFor, setFoundFor] = useState<string>();
  useEffect(() => {
    if (foundFor === tenant) return;
    const stop = new AbortController();
    const within = range({ from, to }, Date.now());
    sql(
      `SELECT 1 FROM llm_calls WHERE start_time >= ${time(within.from)} AND start_time < ${time(within.to)} LIMIT 1`,
      stop.signal,
    ).then(
      (rows) => rows.length > 0 && setFoundFor(tenant),
      // The view shows the error of a server that does not answer.
      () => {},
    );
    return () => stop.abort();
  }, [from, to, tenant]);
  return foundFor === tenant || page === "models";
}
