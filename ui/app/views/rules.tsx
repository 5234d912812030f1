// Rules: the alerts that fire or are about to, and all rules with the result of their last evaluation.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { LoadStatus } from "../parts/load.tsx";
import { usePlace } from "../place.ts";
import { type Alert, type Group, queryLink, type Rule, serviceOf, stateSince } from "../rules/data.ts";
import { useRules } from "../rules/firing.tsx";
import { FirstRule } from "../rules/first.tsx";
import { byUrgency, linkOf, ruleText, type State, stateOf, traceLink } from "../rules/page.ts";
import { valueText } from "../rules/value.ts";
import { clock, count, duration } from "../time.ts";
import { Long } from "../trace/long.tsx";
import { go, print } from "../url.ts";

/** Rules, and alerts of one rule, that are shown until the reader asks for all. */
const RULES_SHOWN = 100;
const ALERTS_SHOWN = 5;

const STATE_NAMES: Record<State, string> = {
  firing: "firing",
  failing: "failing",
  pending: "pending",
  waiting: "not evaluated yet",
  quiet: "inactive",
  recording: "recording",
};

export function Rules() {
  const load = useRules();
  const { data: found, problem } = load;
  const rules = byUrgency(found?.groups ?? []);
  const broken = found?.errors ?? [];
  if (found && !problem && rules.length + broken.length === 0) return <FirstRule />;
  return (
    <div class="page rules">
      <h1 class="hidden">Rules</h1>
      <LoadStatus load={load} />
      {found && <Counts rules={rules.map(([rule]) => rule)} />}
      {broken.map(({ file, error }) => (
        <section key={file} class="card rule" aria-label={file}>
          <header>
            <span class="rule-state failing">invalid file</span>
            <h2>{file}</h2>
            <span class="quiet">The last valid version of this file, if any, remains active.</span>
          </header>
          <pre class="bad">{error}</pre>
        </section>
      ))}
      <Some all={rules} shown={RULES_SHOWN} what="rules">
        {([rule, group]) => (
          <OneRule
            key={JSON.stringify([group.file, group.name, group.rules.indexOf(rule)])}
            rule={rule}
            group={group}
            offset={found?.queryOffset ?? 0}
          />
        )}
      </Some>
    </div>
  );
}

function Counts({ rules }: { rules: Rule[] }) {
  const alerts = rules.flatMap((rule) => rule.alerts ?? []);
  const firing = alerts.filter(({ state }) => state === "firing").length;
  const pending = alerts.length - firing;
  const failing = rules.filter(({ health }) => health === "err").length;
  return (
    <p class="facts-bar" role="status">
      <b class={firing > 0 ? "bad" : ""}>
        {firing > 0 ? count(firing) : "No"} {firing === 1 ? "alert firing" : "alerts firing"}
      </b>
      {pending > 0 && <span>{count(pending)} pending</span>}
      <span>
        {count(rules.length)} {rules.length === 1 ? "rule" : "rules"}
        {failing > 0 && <span class="bad">, {count(failing)} failing</span>}
      </span>
      <span class="quiet">Current state. The time range does not apply.</span>
    </p>
  );
}

interface SomeProps<Item> {
  all: Item[];
  shown: number;
  what: string;
  children: (item: Item) => ComponentChildren;
}

/** The first items of a list, with a button for the others. */
function Some<Item>({ all, shown, what, children }: SomeProps<Item>) {
  const [isWhole, setWhole] = useState(false);
  return (
    <>
      {(isWhole ? all : all.slice(0, shown)).map(children)}
      {!isWhole && all.length > shown && (
        <button class="btn" type="button" onClick={() => setWhole(true)}>
          Show all {count(all.length)} {what}
        </button>
      )}
    </>
  );
}

const secondsText = (seconds: number) => (seconds < 120 ? `${seconds} s` : duration(seconds * 1e9));

function OneRule({ rule, group, offset }: { rule: Rule; group: Group; offset: number }) {
  const here = usePlace();
  const state = stateOf(rule);
  const evaluated = Date.parse(rule.lastEvaluation);
  const facts = [
    `every ${secondsText(group.interval)} over ${secondsText(rule.window)}`,
    rule.duration && `fires after ${secondsText(rule.duration)}`,
    rule.keepFiringFor && `keeps firing for ${secondsText(rule.keepFiringFor)}`,
    evaluated > 0 && `last evaluated ${clock(evaluated, here.params.tz === "utc")}`,
  ];
  const alerts = [...(rule.alerts ?? [])].sort(
    (a, b) => a.state.localeCompare(b.state) || Date.parse(b.activeAt) - Date.parse(a.activeAt),
  );
  return (
    <article class="card rule" aria-label={rule.name}>
      <header>
        <span class={`rule-state ${state}`}>{STATE_NAMES[state]}</span>
        <h2>{rule.name}</h2>
        {alerts.length === 0 && <Labels labels={rule.labels ?? {}} />}
        <span class="grow" />
        <span class="quiet" title={group.file}>
          {group.name}: {facts.filter(Boolean).join(", ")}
        </span>
      </header>
      <a class="rule-query" href={queryLink(here, rule, offset, Date.now())} title="Run this query">
        <code>{ruleText(rule)}</code>
      </a>
      {rule.lastError && (
        <pre class="bad">
          The last evaluation failed: <Long text={rule.lastError} />
        </pre>
      )}
      {rule.warnings?.map((warning) => (
        <p key={warning} class="bad">
          Warning: <Long text={warning} />
        </p>
      ))}
      {Boolean(rule.alertsOmitted) && <p class="bad">{count(rule.alertsOmitted ?? 0)} more alerts are not listed.</p>}
      <Some all={alerts} shown={ALERTS_SHOWN} what="alerts">
        {(alert) => (
          <OneAlert
            key={JSON.stringify(alert.labels)}
            alert={alert}
            rule={rule}
            since={stateSince(alert)}
            offset={offset}
          />
        )}
      </Some>
    </article>
  );
}

function Labels({ labels }: { labels: Record<string, string> }) {
  return (
    <>
      {Object.entries(labels)
        .filter(([key]) => key !== "alertname")
        .map(([key, value]) => (
          <span key={key} class="tag">
            {key} <b>{value}</b>
          </span>
        ))}
    </>
  );
}

function OneAlert({ alert, rule, since, offset }: { alert: Alert; rule: Rule; since: number; offset: number }) {
  const here = usePlace();
  const now = Date.now();
  const query = queryLink(here, rule, offset, now, alert, alert.state === "firing" ? since : undefined);
  const service = serviceOf(alert, rule);
  const trace = traceLink(here, alert);
  const { summary, ...others } = alert.annotations;
  // The button leads to the trace that these two name.
  const annotations = Object.entries(others).filter(([key]) => !(trace && /^trace_(id|url)$/.test(key)));
  const minutes = Math.floor((now - since) / 60_000);
  return (
    <div class="alert">
      <p class="when">
        <b class={alert.state === "firing" ? "bad" : ""}>{alert.state}</b>
        <span>
          since {clock(since, here.params.tz === "utc")}
          {minutes > 0 && <span class="quiet">, {minutes === 1 ? "1 min" : duration(minutes * 60e9)}</span>}
        </span>
        {alert.firedValue && (
          <span>
            fired at <b>{valueText({ ...alert, value: alert.firedValue }, rule)}</b>
          </span>
        )}
        <span>
          value now <b>{valueText(alert, rule)}</b>
        </span>
      </p>
      <div>
        {summary && (
          <p class="summary">
            <Annotation text={summary} />
          </p>
        )}
        <p class="tags">
          <Labels labels={alert.labels} />
        </p>
        <dl>
          {annotations.map(([key, value]) => (
            <div key={key}>
              <dt>{key}</dt>
              <dd>
                <Annotation text={value} />
              </dd>
            </div>
          ))}
        </dl>
      </div>
      <p class="ways">
        {trace && (
          <a class="btn main" href={trace}>
            Open the trace
          </a>
        )}
        {service && (
          <a class="btn" href={print(go(here, "service", { name: service }))}>
            Open the service
          </a>
        )}
        <a class="btn" href={query}>
          {rule.language === "changes" ? "Open the incident" : "Open the query"}
        </a>
      </p>
    </div>
  );
}

function Annotation({ text }: { text: string }) {
  const href = linkOf(text);
  if (!href) return <Long text={text} />;
  const isOwn = href.startsWith(`${location.origin}/ui/`);
  return (
    <a class="link" href={href} target={isOwn ? undefined : "_blank"} rel="noreferrer noopener">
      {text}
    </a>
  );
}
