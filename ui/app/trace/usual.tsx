// Compared with a typical trace: the median trace with the same root, and where this one differs from it.

import { sql } from "../ask/api.ts";
import { percentile, text, tracesByRoot } from "../ask/sql.ts";
import { useLoad } from "../parts/load.tsx";
import { Name } from "../parts/name.tsx";
import { place, step } from "../place.ts";
import { clock, duration } from "../time.ts";
import { go, print } from "../url.ts";
import { causesOf, type Pair, workText } from "./compare.ts";
import type { Spans } from "./spans.ts";

const HOUR_MS = 3_600_000;
/** Fewer traces have no usual one. */
const TRACES_MIN = 5;
/** Parts of the whole difference below this are not named. */
const SHARE_MIN = 0.1;
const NAMED = 3;

interface Usual {
  trace: string;
  start: number;
  nanos: number;
  /** The operations that differ most. Undefined if the durations are similar. */
  causes?: Pair[];
}

async function findUsual(traceId: string, spans: Spans, start: number, signal: AbortSignal): Promise<Usual | null> {
  const root = spans.root() ?? 0;
  const alike = `FROM ${tracesByRoot({ from: start - HOUR_MS, to: start + HOUR_MS })} WHERE trace_id <> ${text(traceId)}
    AND root_service_name = ${text(spans.serviceOf(root))} AND root_name = ${text(spans.nameOf(root))}`;
  const [sum] = await sql(`SELECT count(*) AS traces, ${percentile("duration_nanos", 0.5)} AS median ${alike}`, signal);
  if (Number(sum.traces) < TRACES_MIN) return null;
  const [usual] = await sql(
    `SELECT trace_id, start_time, duration_nanos ${alike} AND error_count = 0
     ORDER BY abs(duration_nanos - ${Math.round(Number(sum.median))}) LIMIT 1`,
    signal,
  );
  if (!usual) return null;
  const found = { trace: String(usual.trace_id), start: Number(usual.start_time), nanos: Number(usual.duration_nanos) };
  if (Math.abs(spans.rootNanos() - found.nanos) < SHARE_MIN * found.nanos) return found;
  const { pairs, apart } = await causesOf({ id: traceId, other: found.trace }, signal);
  return { ...found, causes: pairs.filter(({ longer }) => Math.abs(longer) > SHARE_MIN * apart).slice(0, NAMED) };
}

export function UsualOne({ traceId, spans }: { traceId: string; spans: Spans }) {
  const start = Number(spans.startNanos / 1_000_000n);
  const { state, data: usual } = useLoad((signal) => findUsual(traceId, spans, start, signal), [traceId, spans]);
  // Without a usual trace the card is not shown.
  if (state !== "done" || !usual) return null;
  return (
    <aside class="card det usual" aria-label="Compared with a typical trace">
      <h2>Compared with a typical trace</h2>
      <p class="say">
        Median trace, at {clock(usual.start, place().params.tz === "utc", true)}: <b>{duration(usual.nanos)}</b>
        {!usual.causes && ". This trace has a similar duration"}
      </p>
      {usual.causes && (
        <table>
          <tbody>
            {usual.causes.map(({ name, own, other }, at) => (
              <tr key={at}>
                <th scope="row">
                  <Name text={name} />
                </th>
                <td>
                  <span class="figure">{workText(own, other)}</span> <span class="quiet">instead of</span>{" "}
                  <span class="figure">{workText(other, own)}</span>
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
      <div class="go">
        <button class="btn" type="button" onClick={() => step({ vs: usual.trace })}>
          Compare traces
        </button>
        <a class="btn" href={print(go(place(), "trace", {}, usual.trace))}>
          Open trace
        </a>
      </div>
    </aside>
  );
}
