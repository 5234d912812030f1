// The sentences that say why a trace failed and where its time went, with the largest parts as a bar.

import { count, duration, percent } from "../time.ts";
import { Findings } from "./findings.tsx";
import type { Group } from "./headline.ts";
import { colourOf, type Loaded } from "./loaded.ts";
import { ERROR } from "./spans.ts";

interface Props {
  loaded: Loaded;
  select: (span: number) => void;
}

export function Why(props: Props) {
  return (
    <section class="card why" aria-label="Latency breakdown">
      <Failure {...props} />
      <Orphans {...props} />
      <Shares {...props} />
      <Findings {...props} />
    </section>
  );
}

function Failure({ loaded: { spans, tree, origin, failures }, select }: Props) {
  if (origin < 0) return null;
  const failure = failures.get(origin);
  const reason = failure?.message || failure?.code;
  const isHandled = spans.status[0] !== ERROR && origin < tree.after[0];
  return (
    <p>
      {isHandled ? "Error" : "Fails"} in{" "}
      <button class="link" type="button" onClick={() => select(origin)}>
        {spans.labels(origin).join(" ")}
      </button>
      {reason && ": "}
      {reason && <b class="bad">{reason}</b>}
      {isHandled && <span class="quiet"> (the root span did not fail)</span>}
    </p>
  );
}

function Orphans({ loaded: { spans }, select }: Props) {
  const [first, ...others] = spans.orphans;
  if (first === undefined) return null;
  return (
    <p role="status">
      <b class="bad">This trace is incomplete.</b> The parent of{" "}
      <button class="link" type="button" onClick={() => select(first)}>
        {spans.labels(first).join(" ")}
      </button>
      {others.length > 0 && ` and of ${count(others.length)} more ${others.length === 1 ? "span" : "spans"}`} has not
      arrived, or was not recorded. All figures cover only the stored spans.
    </p>
  );
}

function Shares({ loaded, select }: Props) {
  const { groups: all, total } = loaded.headline;
  if (total <= 0 || all.length === 0) return <h2>All spans have zero duration</h2>;
  // A part of less than a hundredth explains nothing.
  const groups = all.filter(({ path }, at) => at === 0 || path >= total / 100);
  const others = total - groups.reduce((sum, { path }) => sum + path, 0);
  const colour = ({ span }: Group) => colourOf(loaded)(loaded.spans.service[span]);
  const [first] = groups;
  const isClear = first.path >= total / 3;
  const { retries } = loaded;
  const isPausing = retries !== null && retries.parent === first.span && retries.pauses > first.path / 2;
  const isOwnTime = isClear && isRoot(first) && !isPausing;
  return (
    <>
      <h2>{isClear ? <Largest group={first} total={total} /> : <Several groups={groups} total={total} />}</h2>
      <Retried loaded={loaded} select={select} />
      {isOwnTime && (
        <p class="quiet">
          Self time includes uninstrumented calls and gaps between child spans. Add spans to break it down.
        </p>
      )}
      <div class="time-bar" aria-hidden="true">
        {groups.map((group) => (
          <i key={group.span} style={{ flexGrow: group.path / total, background: colour(group) }} />
        ))}
        <i style={{ flexGrow: others / total }} />
      </div>
      <div class="time-parts">
        {groups.map((group) => (
          <button key={group.span} type="button" onClick={() => select(group.span)}>
            <i class="dot" style={{ background: colour(group) }} />
            <b>{percent(group.path / total)}</b> {label(group)} <span class="quiet">{group.service}</span>
          </button>
        ))}
        {others >= total / 100 && (
          <span>
            <i class="dot" />
            <b>{percent(others / total)}</b> others
          </span>
        )}
      </div>
    </>
  );
}

function Retried({ loaded: { spans, targets, retries }, select }: Props) {
  if (!retries) return null;
  const { span, times, pauses } = retries;
  return (
    <p>
      <button class="link" type="button" onClick={() => select(span)}>
        {spans.labels(span)[1]} {targets.get(span)}
      </button>{" "}
      was retried {times === 1 ? "once" : `${count(times)} times`}. Pauses between attempts take{" "}
      <b>{duration(pauses)}</b> within {spans.labels(retries.parent)[1]}.
    </p>
  );
}

function label({ name, target, count: spans }: Group): string {
  const call = target ? `${name} ${target}` : name;
  return spans > 1 ? `${count(spans)} × ${call}` : call;
}

/** True for a single span that nobody called. */
function isRoot({ count: spans, below }: Group): boolean {
  return spans === 1 && below === "";
}

function Largest({ group, total }: { group: Group; total: number }) {
  const way =
    group.count === 1 ? "" : group.atOnce === 1 ? ", sequentially" : `, up to ${count(group.atOnce)} concurrently`;
  return (
    <>
      <b>{percent(group.path / total)}</b> of the time goes to <b>{label(group)}</b>
      {way}
      {group.below && group.count > 1 && (
        <>
          , below <b>{group.below}</b>
        </>
      )}
      {group.count === 1 && !isRoot(group) && group.service && <> in {group.service}</>}
      {isRoot(group) && " itself"}
    </>
  );
}

function Several({ groups, total }: { groups: Group[]; total: number }) {
  return (
    <>
      No single step dominates:{" "}
      {groups.map((group, at) => (
        <span key={group.span}>
          {at > 0 && (at === groups.length - 1 ? " and " : ", ")}
          <b>{percent(group.path / total)}</b> in <b>{label(group)}</b>
        </span>
      ))}
    </>
  );
}
