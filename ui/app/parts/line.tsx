// A small line over time. The time of an incident is coloured.

interface Props {
  /** NaN marks a step without data. */
  values: number[];
  /** The places of the first and the last value that are coloured. */
  marked?: [number, number];
  kind?: "slower" | "errors";
  label?: string;
  /** True if 0 means that there is no value, such as a duration where no request ran. */
  hasGaps?: boolean;
}

const HEIGHT = 100;
/** With `hasGaps`, values that are further apart are not joined. Otherwise only neighbours are. */
const GAP_MAX = 4;

function height(value: number, most: number): string {
  return (HEIGHT * (1 - value / most)).toFixed(1);
}

/** The places of values between two gaps. No line goes through them, so they are drawn as points. */
export function lonely(values: number[], reach = GAP_MAX): number[] {
  const places = values.flatMap((value, at) => (value === 0 ? [] : [at]));
  return places.filter(
    (at, number) => ![places[number - 1], places[number + 1]].some((other) => Math.abs(other - at) <= reach),
  );
}

export function Line({ values, marked, kind = "slower", label, hasGaps = false }: Props) {
  const most = Math.max(...values.filter(Number.isFinite), Number.MIN_VALUE);
  const isGap = (value: number) => Number.isNaN(value) || (hasGaps && value === 0);
  const reach = hasGaps ? GAP_MAX : 1;
  const path = (from: number, to: number) => {
    let text = "";
    let last = Number.NEGATIVE_INFINITY;
    for (let at = from; at < Math.min(to, values.length); at++) {
      if (isGap(values[at])) continue;
      text += `${at - last > reach ? "M" : "L"}${at} ${height(values[at], most)}`;
      last = at;
    }
    return text;
  };
  const alone = lonely(
    values.map((value) => (isGap(value) ? 0 : 1)),
    reach,
  );
  return (
    <svg
      class="line"
      viewBox={`0 -4 ${Math.max(1, values.length - 1)} ${HEIGHT + 8}`}
      preserveAspectRatio="none"
      role={label ? "img" : undefined}
      aria-label={label}
      aria-hidden={label ? undefined : "true"}
    >
      <path d={path(0, values.length)} />
      {alone.length > 0 && (
        <path class="points" d={alone.map((at) => `M${at} ${height(values[at], most)}h.01`).join("")} />
      )}
      {marked && <path class={kind} d={path(Math.max(0, marked[0] - 1), marked[1] + 1)} />}
    </svg>
  );
}
