// A small line over time. The time of an incident is coloured.

interface Props {
  /** NaN marks a step without data. */
  values: number[];
  /** The places of the first and the last value that are coloured. */
  marked?: [number, number];
  kind?: "slower" | "errors";
  label?: string;
}

const HEIGHT = 100;

/** Returns the path through the values from the place `from` to before `to`. A value between two gaps is a dot. */
export function pathOf(values: number[], from = 0, to = values.length): { line: string; dots: string } {
  const most = Math.max(...values.filter(Number.isFinite), Number.MIN_VALUE);
  const has = (at: number) => Number.isFinite(values[at]);
  let line = "";
  let dots = "";
  for (let at = from; at < to; at++) {
    if (!has(at)) continue;
    const point = `${at} ${(HEIGHT * (1 - values[at] / most)).toFixed(1)}`;
    line += `${at > from && has(at - 1) ? "L" : "M"}${point}`;
    if (!has(at - 1) && !has(at + 1)) dots += `M${point}h.01`;
  }
  return { line, dots };
}

export function Line({ values, marked, kind = "slower", label }: Props) {
  const { line, dots } = pathOf(values);
  return (
    <svg
      class="line"
      viewBox={`0 -4 ${Math.max(1, values.length - 1)} ${HEIGHT + 8}`}
      preserveAspectRatio="none"
      role={label ? "img" : undefined}
      aria-label={label}
      aria-hidden={label ? undefined : "true"}
    >
      <path d={line} />
      {dots && <path class="points" d={dots} />}
      {marked && <path class={kind} d={pathOf(values, marked[0] - 1, marked[1] + 1).line} />}
    </svg>
  );
}
