// Beside the services: the slowest traces, what errors say, and questions to begin with.

import type { ComponentChildren } from "preact";
import { searchWith } from "../ask/rewrite.ts";
import { Name } from "../parts/name.tsx";
import { usePlace } from "../place.ts";
import { settings } from "../settings.ts";
import { clock, count, duration } from "../time.ts";
import { go, print } from "../url.ts";
import { type Failures, ORIGINS, type SlowTrace } from "./lists.ts";
import { plainMessage } from "./names.ts";

/** `time` names the time of a list if that is only a part of the page's time. */
function Side({ title, time, children }: { title: string; time?: string; children: ComponentChildren }) {
  return (
    <section class="card side">
      <h2>
        {title} <span class="quiet">{time}</span>
      </h2>
      {children}
    </section>
  );
}

export function Slowest({ traces, time, utc }: { traces: SlowTrace[]; time?: string; utc: boolean }) {
  const place = usePlace();
  return (
    <Side title="Slowest traces" time={time}>
      <ul>
        {traces.map(({ id, start, nanos, service, name }) => (
          <li key={id}>
            <a href={print(go(place, "trace", {}, id))} title={`${service}, ${clock(start, utc, true)}`}>
              <span class="soft">{clock(start, utc).slice(-5)}</span>
              <span class="what">
                <Name text={name || service || "(no name)"} />
              </span>
              <b>{duration(nanos)}</b>
            </a>
          </li>
        ))}
      </ul>
    </Side>
  );
}

export function Errors({ failed, time }: { failed?: Failures; time?: string }) {
  const place = usePlace();
  const rows = failed?.rows;
  return (
    <Side title="Errors" time={time}>
      {rows?.length === 0 && <p class="quiet">No errors in this time range.</p>}
      <ul>
        {rows?.map((row) => (
          <li key={JSON.stringify(row.terms)}>
            <a href={print(searchWith(place, ORIGINS, row.terms))} title={row.reason.slice(0, 2000)}>
              <span class="what three-lines">
                <b>{row.service}</b> <span class="soft">{plainMessage(row.reason).slice(0, 300)}</span>
              </span>
              <span>{count(row.spans)}</span>
            </a>
          </li>
        ))}
      </ul>
      {failed && failed.others > 0 && (
        <a class="link" href={print(go(place, "search", { q: ORIGINS }))}>
          {count(failed.others)} more with other messages: show all errors
        </a>
      )}
    </Side>
  );
}

const QUESTIONS = [
  { text: "Which requests failed?", query: "{ status = error }" },
  { text: "Which took longer than a second?", query: "{ duration > 1s }" },
  { text: "Which waited for a slow call?", query: "{ kind = server } >> { kind = client && duration > 500ms }" },
];

export function Ask() {
  const place = usePlace();
  const questions = settings.questions.length > 0 ? settings.questions : QUESTIONS;
  return (
    <section class="card questions" aria-label="Example queries">
      <h2>Examples</h2>
      {questions.map(({ text, query }) => (
        <a key={query} href={print(go(place, "search", { q: query }))}>
          {text}
          <code>{query}</code>
        </a>
      ))}
    </section>
  );
}
