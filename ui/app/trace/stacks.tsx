// The stack traces of the selected span. Their lines are too long for the panel, so they are below the waterfall.

import { type Found, type KeyValue, valueText } from "../ask/otlp.ts";
import { Copy } from "../parts/copy.tsx";
import { BODY } from "./logs.ts";
import { Long } from "./long.tsx";

/** The most stack traces that are shown. A retry loop can record thousands. */
const STACKS_MAX = 10;
/** A longer stack trace is cut until the reader asks for all of it. */
const CHARACTERS_MAX = 50_000;

/** A line of a stack trace of Java, .NET, Node.js, Python or Go. */
const FRAME = /\n[ \t]+(at \S|File "|\S+\.go:\d)/;

export interface Stack {
  title: string;
  text: string;
}

function isStack({ key, value }: KeyValue): boolean {
  // Some loggers append the stack trace to the message.
  if (key === BODY) return FRAME.test(valueText(value));
  return /(^|\.)(stack_?trace|stack|backtrace)$/i.test(key) && valueText(value).includes("\n");
}

/** Returns the first distinct stack traces of spans and of their events. */
export function stacksOf(spans: Found[]): Stack[] {
  const titles = new Map<string, string>();
  for (const { name = "", attributes = [] } of spans.flatMap(({ span }) => [...(span.events ?? []), span])) {
    const texts = attributes.filter(({ key }) => /^exception\.(type|message)$/.test(key));
    texts.sort((a, b) => b.key.localeCompare(a.key));
    const body = valueText(attributes.find(({ key }) => key === BODY)?.value).split("\n")[0];
    const title = texts.map(({ value }) => valueText(value)).join(": ") || body || name;
    for (const { value } of attributes.filter(isStack)) titles.set(valueText(value), title);
  }
  return [...titles].slice(0, STACKS_MAX).map(([text, title]) => ({ title, text }));
}

export function Stacks({ stacks }: { stacks: Stack[] }) {
  if (stacks.length === 0) return null;
  return (
    <section class="card stacks" aria-label="Stack traces">
      {stacks.map(({ title, text }) => (
        <article key={text}>
          <header>
            <h2 class="bad">{title.slice(0, 300)}</h2>
            <Copy text={text} what="stack trace" />
          </header>
          <pre>
            <Long text={text} most={CHARACTERS_MAX} />
          </pre>
        </article>
      ))}
    </section>
  );
}
