// The field in the bar: an id opens its trace, a query or a statement runs, and other text is searched for.
// It suggests services, operations, attributes and the latest queries.

import { useRef, useState } from "preact/hooks";
import { useKeys } from "../keys.ts";
import { loadMore } from "../later.tsx";
import { open, place } from "../place.ts";
import { go, type Place } from "../url.ts";
import { useLoad } from "./load.tsx";

const ID = /^[0-9a-f]{16}$|^[0-9a-f]{32}$/i;
/** A trace ID as logs and headers have it. */
const NAMED_ID = /^"?trace[_.-]?id"?\s*[=:]\s*"?([0-9a-f]{16,32})"?,?$/i;
const TRACEPARENT = /^(?:traceparent\s*[=:]\s*)?[0-9a-f]{2}-([0-9a-f]{32})-([0-9a-f]{16})-[0-9a-f]{2}$/i;
const SHOWN = 9;
/** With fewer letters nearly everything would match. */
const LETTERS_MIN = 2;

/** Whether a query gives numbers over time. */
export function isMetrics(query: string): boolean {
  return /\}\s*\|(?!\|)[^{]*\b(rate|[a-z]+_over_time)\s*\(/.test(query);
}

export function placeOf(text: string, from: Place): Place {
  // A bare ID may also be that of a request, which some attribute holds.
  if (ID.test(text)) return go(from, "trace", { typed: "1" }, text.toLowerCase());
  const [, trace, span] = NAMED_ID.exec(text.toLowerCase()) ?? TRACEPARENT.exec(text.toLowerCase()) ?? [];
  if (trace) return go(from, "trace", span ? { span } : {}, trace);
  if (isMetrics(text)) return go(from, "metrics", { q: text });
  if (/^(select|show|explain|with)\s/i.test(text)) return go(from, "sql", { q: text });
  return go(from, "search", { q: text });
}

export function GoTo() {
  const field = useRef<HTMLInputElement>(null);
  const [text, setText] = useState("");
  const [isOpen, setOpen] = useState(false);
  const [active, setActive] = useState(-1);
  useKeys({ "/": () => field.current?.focus() });
  // The field also works without suggestions, so errors are not shown.
  const { data: all = [] } = useLoad(
    () => (isOpen ? loadMore().then((more) => more.destinations()) : undefined),
    [isOpen],
  );
  const wanted = text.trim().toLowerCase();
  const found =
    isOpen && wanted.length >= LETTERS_MIN && !wanted.startsWith("{")
      ? all.filter(({ text }) => text.toLowerCase().includes(wanted)).slice(0, SHOWN)
      : [];
  const leave = (to: Place) => {
    setText("");
    setActive(-1);
    field.current?.blur();
    open(to);
  };
  const press = (event: KeyboardEvent) => {
    if (event.key === "Escape") field.current?.blur();
    if (found.length === 0 || !["ArrowDown", "ArrowUp"].includes(event.key)) return;
    event.preventDefault();
    const step = event.key === "ArrowDown" ? 1 : -1;
    setActive(((active + 1 + step + found.length + 1) % (found.length + 1)) - 1);
  };
  return (
    <form
      class="field goto"
      role="search"
      onSubmit={(event) => {
        event.preventDefault();
        if (found[active]) leave(placeOf(found[active].query, place()));
        else if (wanted !== "") leave(placeOf(text.trim(), place()));
      }}
    >
      <input
        ref={field}
        value={text}
        role="combobox"
        aria-label="Go to a trace, service or query"
        aria-expanded={found.length > 0}
        aria-controls={found.length > 0 ? "destinations" : undefined}
        aria-activedescendant={found[active] ? `destination${active}` : undefined}
        placeholder="Go to a trace, service or query"
        spellcheck={false}
        autocomplete="off"
        onInput={(event) => {
          setText(event.currentTarget.value);
          setActive(-1);
        }}
        onFocus={() => setOpen(true)}
        onBlur={() => setOpen(false)}
        onKeyDown={press}
      />
      <kbd aria-hidden="true">/</kbd>
      {found.length > 0 && (
        <ul id="destinations" class="card suggestions" role="listbox" aria-label="Services, operations and queries">
          {found.map((destination, at) => (
            <li
              key={`${destination.kind} ${destination.text}`}
              id={`destination${at}`}
              role="option"
              aria-selected={at === active}
              onPointerDown={(event) => {
                event.preventDefault();
                leave(placeOf(destination.query, place()));
              }}
            >
              <span>{destination.text}</span>
              <span class="quiet">{destination.kind}</span>
            </li>
          ))}
        </ul>
      )}
    </form>
  );
}
