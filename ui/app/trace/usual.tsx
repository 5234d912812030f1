// Compared with a typical trace: the median trace with the same root, and where this one differs from it.

import { type Row, sql } from "../ask/api.ts";
import { percentile, text, time } from "../ask/sql.ts";
import { useLoad } from "../parts/load.tsx";
import { Name } from "../parts/name.tsx";
import { place, step } from "../place.ts";
import { clock, duration } from "../time.ts";
import { go, print } from "../url.ts";
import { workText } from "./compare.ts";
import type { Spans } from "./spans.ts";

const HOUR_MS = 3_600_000;
/** Fewer traces have no usual one. */
const TRACES_MIN = 5;
/** Parts of the whole difference below this are not named. */
const SHARE_MIN = 0.1;
const NAMED = 3;

/** Spans of one service and name: how many, and how long they are on the critical path. */
interface Work {
  service: string;
  name: string;
  spans: number;
  nanos: number;
  longest: number;
}

interface Usual {
  trace: string;
  start: number;
  nanos: number;
  works: Map<string, Work>;
}

async function findUsual(traceId: string, spans: Spans, start: number, signal: AbortSignal): Promise<Usual | null> {
  const alike = `FROM traces WHERE root_service_name = ${text(spans.serviceOf(0))} AND root_name = ${text(spans.nameOf(0))}
    AND start_time >= ${time(start - HOUR_MS)} AND start_time < ${time(start + HOUR_MS)} AND trace_id <> ${text(traceId)}`;
  const [sum] = await sql(`SELECT count(*) AS traces, ${percentile("duration_nanos", 0.5)} AS median ${alike}`, signal);
  if (Number(sum.traces) < TRACES_MIN) return null;
  const [usual] = await sql(
    `SELECT trace_id, start_time, duration_nanos ${alike} AND error_count = 0
     ORDER BY abs(duration_nanos - ${Math.round(Number(sum.median))}) LIMIT 1`,
    signal,
  );
  if (!usual) return null;
  const rows = await sql(
    `SELECT service, name, count(*) AS spans, sum(critical_path_nanos) AS nanos, max(critical_path_nanos) AS longest
     FROM span_tree(${text(String(usual.trace_id))}) GROUP BY 1, 2`,
    signal,
  );
  const works = rows.map((row: Row): Work => {
    return {
      service: String(row.service ?? ""),
      name: String(row.name),
      spans: Number(row.spans),
      nanos: Number(row.nanos),
      longest: Number(row.longest),
    };
  });
  return {
    trace: String(usual.trace_id),
    start: Number(usual.start_time),
    nanos: Number(usual.duration_nanos),
    works: new Map(works.map((work) => [keyOf(work), work])),
  };
}

const keyOf = ({ service, name }: { service: string; name: string }) => JSON.stringify([service, name]);

function worksOf(spans: Spans): Map<string, Work> {
  const works = new Map<number, Work>();
  for (let span = 0; span < spans.length; span++) {
    const key = spans.service[span] * spans.names.all.length + spans.name[span];
    const work = works.get(key);
    const nanos = spans.path[span];
    if (work) {
      work.spans++;
      work.nanos += nanos;
      work.longest = Math.max(work.longest, nanos);
    } else {
      works.set(key, { service: spans.serviceOf(span), name: spans.nameOf(span), spans: 1, nanos, longest: nanos });
    }
  }
  return new Map([...works.values()].map((work) => [keyOf(work), work]));
}

/** Where the two differ most, as pairs of this trace and the usual one. */
function differences(spans: Spans, usual: Usual): [Work, Work][] {
  const own = worksOf(spans);
  const keys = new Set([...own.keys(), ...usual.works.keys()]);
  const pairs = [...keys].map((key): [Work, Work] => {
    const either = (own.get(key) ?? usual.works.get(key)) as Work;
    const none = { ...either, spans: 0, nanos: 0 };
    return [own.get(key) ?? none, usual.works.get(key) ?? none];
  });
  const apart = ([own, other]: [Work, Work]) => Math.abs(own.nanos - other.nanos);
  const all = pairs.reduce((sum, pair) => sum + apart(pair), 0);
  return pairs
    .filter((pair) => apart(pair) > SHARE_MIN * all)
    .sort((a, b) => apart(b) - apart(a))
    .slice(0, NAMED);
}

export function UsualOne({ traceId, spans }: { traceId: string; spans: Spans }) {
  const start = Number(spans.startNanos / 1_000_000n);
  const { state, data: usual } = useLoad((signal) => findUsual(traceId, spans, start, signal), [traceId, spans]);
  // Without a usual trace the card is not shown.
  if (state !== "done" || !usual) return null;
  const took = spans.to - spans.from;
  const isUsual = Math.abs(took - usual.nanos) < SHARE_MIN * usual.nanos;
  return (
    <aside class="card det usual" aria-label="Compared with a typical trace">
      <h2>Compared with a typical trace</h2>
      <p class="say">
        Median trace, at {clock(usual.start, place().params.tz === "utc", true)}: <b>{duration(usual.nanos)}</b>
        {isUsual && ". This trace has a similar duration"}
      </p>
      {!isUsual && (
        <table>
          <tbody>
            {differences(spans, usual).map(([own, other]) => (
              <tr key={keyOf(own)}>
                <th scope="row">
                  <Name text={own.name} />
                </th>
                <td>
                  <span class="figure">{workText(own.spans, own.nanos, other.spans, own.longest)}</span>{" "}
                  <span class="quiet">instead of</span>{" "}
                  <span class="figure">{workText(other.spans, other.nanos, own.spans, other.longest)}</span>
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
