// The list of attributes that tell the selected spans from the others, the clearest first.

import { attribute, quote } from "../ask/traceql.ts";
import { usePlace } from "../place.ts";
import type { Difference, Value } from "../stats/compare.ts";
import { percent } from "../time.ts";
import { change, print } from "../url.ts";

const SHOWN = 8;
const BARS = 24;
/** The most letters of a value that fit beside its bars. */
const SHORT_MAX = 16;

interface Props {
  differences: Difference[];
  filter: (term: string) => void;
}

export function Differences({ differences, filter }: Props) {
  const isMessage = ({ attribute }: Difference) => attribute === "statusMessage";
  const found = differences.filter(({ score }) => score > 0);
  // Show error messages first, because they explain most.
  const clear = [...found.filter(isMessage), ...found.filter((difference) => !isMessage(difference))];
  const others = [...clear.slice(SHOWN), ...differences.filter(({ score }) => score === 0)];
  return (
    <>
      {clear.length === 0 && <p class="empty">No attribute tells the selected spans from the others.</p>}
      {clear.slice(0, SHOWN).map((difference) => (
        <section
          key={difference.attribute}
          class={`difference${(difference.share?.value.length ?? 0) > SHORT_MAX ? " long" : ""}`}
        >
          <Name attribute={difference.attribute} />
          {difference.numbers && <Numbers {...difference.numbers} />}
          {difference.share && <Share {...difference.share} term={termOf(difference)} filter={filter} />}
        </section>
      ))}
      {others.length > 0 && (
        <details class="quiet">
          <summary>
            {clear.length > SHOWN ? "Less or no" : "No clear"} difference in {others.length} other attributes
          </summary>
          {others.map(({ attribute }) => attribute).join(", ")}
        </details>
      )}
    </>
  );
}

/** The name of an attribute. It links to a plot of the spans over time with a line for each value. */
function Name({ attribute: name }: { attribute: string }) {
  const place = usePlace();
  const [, scope = "", key = name] = /^(span|resource)\.(.*)$/.exec(name) ?? [];
  const by = scope ? attribute(scope, key) : name;
  return (
    <h3>
      <a href={print(change(place, { as: "series", by, sel: "" }))} title="Over time, by this attribute">
        <span class="quiet">{scope && `${scope}.`}</span>
        {key}
      </a>
    </h3>
  );
}

/** Returns a condition such as `span.x = "v2"`. Only texts are quoted. */
function termOf({ attribute, share }: Difference): string {
  const value = share?.value ?? "";
  const isPlain = /^-?\d+(\.\d+)?$|^(true|false)$/.test(value) || attribute === "status" || attribute === "kind";
  return `${attribute} = ${isPlain ? value : quote(value)}`;
}

type ShareProps = NonNullable<Difference["share"]> & { term: string; filter: (term: string) => void };

function Share({ value, selected, others, low, high, term, filter }: ShareProps) {
  const apart = Math.round((selected - others) * 100);
  const [from, to] = [low, high].map((end) => String(Math.round(end * 100)).replace("-", "−"));
  return (
    <>
      <p class="apart">
        <b>
          {apart > 0 ? "+" : "−"}
          {Math.abs(apart)}
        </b>{" "}
        <span class="quiet">
          ({from} to {to})
        </span>
      </p>
      <button type="button" class="value mono" title={`Only spans with ${term}`} onClick={() => filter(term)}>
        {value || "(empty)"}
      </button>
      <div class="shares2">
        <i class="selected" style={{ width: `${selected * 100}%` }} />
        <i style={{ width: `${others * 100}%` }} />
      </div>
      <p class="percents">
        <b>{percent(selected)}</b>
        <span class="quiet">{percent(others)}</span>
      </p>
    </>
  );
}

function Numbers({ larger, selected, others, values }: NonNullable<Difference["numbers"]>) {
  const isLarger = larger >= 0.5;
  const first = Number(values[0].value);
  const last = Number(values[values.length - 1].value);
  return (
    <>
      <p class="apart">
        <b>
          {isLarger ? "larger" : "smaller"} in {percent(isLarger ? larger : 1 - larger)} of pairs
        </b>
      </p>
      <p class="value">
        median <b>{short(selected)}</b>, <span class="figure">else {short(others)}</span>
      </p>
      <figure>
        <Histogram values={values} first={first} last={last} />
        <figcaption>
          <span>{short(first)}</span>
          <span>{short(last)}</span>
        </figcaption>
      </figure>
    </>
  );
}

function short(value: number): string {
  return value.toLocaleString("en-US", { maximumSignificantDigits: 4 });
}

function Histogram({ values, first, last }: { values: Value[]; first: number; last: number }) {
  const bins = { selected: new Array<number>(BARS).fill(0), others: new Array<number>(BARS).fill(0) };
  for (const { value, selected, others } of values) {
    const bin = Math.min(BARS - 1, Math.floor(((Number(value) - first) / (last - first)) * BARS));
    bins.selected[bin] += selected;
    bins.others[bin] += others;
  }
  // Scale each side by its own largest bar, because far fewer spans are selected than not.
  const bars = (side: number[], name: string) => {
    const most = Math.max(...side, 1);
    return side.map((bar, at) => (
      <rect
        key={`${name}${at}`}
        class={name}
        x={at * 8}
        width="7"
        y={28 - (28 * bar) / most}
        height={(28 * bar) / most}
      />
    ));
  };
  return (
    <svg viewBox={`0 0 ${BARS * 8} 28`} preserveAspectRatio="none" aria-hidden="true">
      {bars(bins.others, "others")}
      {bars(bins.selected, "selected")}
    </svg>
  );
}
