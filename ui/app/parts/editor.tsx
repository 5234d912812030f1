// The field for TraceQL: colours, suggestions below the text, and what the server says of the query.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { check, type Expected, type Problem, ranked, type Suggestion, suggestions } from "../search/complete.ts";
import { isTraceql } from "../search/text.ts";
import { tokens } from "../search/tokens.ts";
import type { Range } from "../time.ts";
import { Code } from "./code.tsx";

/** Keys that follow each other sooner are one question. */
const PAUSE_MS = 10;
/** An unfinished query is always wrong. So show the mistake only after a pause in typing. */
const PROBLEM_PAUSE_MS = 500;

interface Props {
  value: string;
  range: Range;
  change: (value: string) => void;
  run: (value: string) => void;
  label?: string;
  takesText?: boolean;
}

export function Editor({ value, range, change, run, label = "TraceQL", takesText }: Props) {
  const isText = takesText && !isTraceql(value);
  const field = useRef<HTMLTextAreaElement>(null);
  const [list, setList] = useState<List | null>(null);
  const [active, setActive] = useState(-1);
  const [problem, setProblem] = useState<Problem | null>(null);
  const [caret, setCaret] = useState<number | null>(null);
  const caretAfter = useRef<number | null>(null);
  /** The text in which the latest check found no problem. */
  const accepted = useRef("");

  // A change of the value moves the caret to the end: put it back behind what was inserted, before the
  // next key arrives.
  useLayoutEffect(() => {
    if (caretAfter.current !== null) field.current?.setSelectionRange(caretAfter.current, caretAfter.current);
    caretAfter.current = null;
  });
  useLayoutEffect(() => setActive(-1), [value, caret]);
  useEffect(() => {
    if (value.trim() === "" || isText) {
      setList(null);
      setProblem(null);
      return;
    }
    // Enter takes the caret away. Another check would only delay the search.
    if (caret === null && value === accepted.current) return;
    const stop = new AbortController();
    let pause: ReturnType<typeof setTimeout>;
    const ask = async () => {
      const { problem, expected } = await check(value, caret ?? value.length, stop.signal);
      accepted.current = problem ? "" : value;
      if (problem) pause = setTimeout(() => setProblem(problem), PROBLEM_PAUSE_MS);
      else setProblem(null);
      const isWanted = caret !== null && expected && isHelpful(expected, value);
      const all = isWanted ? await suggestions(expected, range, stop.signal) : [];
      if (!stop.signal.aborted) setList(expected && all.length > 0 ? { expected, all, value } : null);
    };
    // If there are no suggestions, the reader can still type.
    const timer = setTimeout(() => ask().catch(() => !stop.signal.aborted && setList(null)), PAUSE_MS);
    return () => {
      clearTimeout(timer);
      clearTimeout(pause);
      stop.abort();
    };
  }, [value, caret]);

  const items = caret === null ? [] : fitting(list, value, caret);
  const insert = ({ text }: Suggestion) => {
    if (!list) return;
    const { start, end, kind } = list.expected;
    const rest = value.slice(end + value.length - list.value.length);
    const isLast = kind === "value" && rest.trim() === "";
    const behind = isLast ? " }" : rest.startsWith(" ") ? "" : " ";
    // Put the caret between the parentheses, where the arguments belong.
    const open = text.endsWith("()") && ["by()", "select()"].includes(text) ? text.length - 1 : -1;
    caretAfter.current = start + (open > 0 ? open : text.length + (isLast ? 0 : 1));
    change(value.slice(0, start) + text + behind + rest);
    setCaret(kind === "value" ? null : caretAfter.current);
    setList(null);
    field.current?.focus();
  };
  const press = (event: KeyboardEvent) => {
    if (event.key === "Enter" && (active < 0 || event.ctrlKey || event.metaKey) && !event.shiftKey) {
      setList(null);
      setCaret(null);
      run(value);
    } else if ((event.key === "Enter" || event.key === "Tab") && active >= 0) {
      insert(items[active]);
    } else if (event.key === "ArrowDown" && items.length > 0) {
      setActive((active + 1) % items.length);
    } else if (event.key === "ArrowUp" && items.length > 0) {
      setActive(((active + items.length) % (items.length + 1)) - (active < 0 ? 1 : 0));
    } else if (event.key === "Escape") {
      if (items.length > 0) setList(null);
      else field.current?.blur();
    } else {
      return;
    }
    event.preventDefault();
  };
  const moved = () => setCaret(field.current?.selectionStart ?? null);
  return (
    <div class="editor">
      <Code
        tokens={isText ? [{ kind: "space", text: value, start: 0 }] : tokens(value)}
        wrong={problem?.place}
        field={field}
        value={value}
        placeholder={takesText ? "An error, service, URL or { duration > 1s }" : "{ } | rate() by (name)"}
        aria-label={label}
        aria-autocomplete="list"
        aria-controls={items.length > 0 ? "suggestions" : undefined}
        aria-activedescendant={active >= 0 ? `suggestion${active}` : undefined}
        aria-invalid={problem !== null}
        aria-describedby={problem ? "query-problem" : undefined}
        onInput={(event) => {
          change(event.currentTarget.value);
          moved();
        }}
        onClick={moved}
        onKeyDown={press}
        onBlur={() => {
          setList(null);
          setCaret(null);
        }}
      />
      {items.length > 0 && (
        <ul id="suggestions" class="card suggestions" role="listbox" aria-label="Suggestions">
          {items.map((item, at) => (
            <li
              key={item.text}
              id={`suggestion${at}`}
              role="option"
              aria-selected={at === active}
              ref={(element) => {
                if (at === active) element?.scrollIntoView({ block: "nearest" });
              }}
              onPointerDown={(event) => {
                event.preventDefault();
                insert(item);
              }}
            >
              <span>{item.text}</span>
              <span class="quiet">{item.note}</span>
            </li>
          ))}
        </ul>
      )}
      {problem && items.length === 0 && (
        <p id="query-problem" class="problem" role="status">
          {problem.message}
        </p>
      )}
    </div>
  );
}

/** The words that the server expected at the caret when the text was `value`. */
interface List {
  expected: Expected;
  all: Suggestion[];
  value: string;
}

/**
 * The suggestions for what is typed now. The list may be some letters older: then it still counts for the
 * same word, so that a reader who types on never chooses what fitted before.
 */
function fitting(list: List | null, value: string, caret: number): Suggestion[] {
  if (!list) return [];
  const { start } = list.expected;
  const isSameWord = caret >= start && value.slice(0, start) === list.value.slice(0, start);
  return isSameWord ? ranked(list.all, value.slice(start, caret)) : [];
}

/** Behind a finished condition a list would only be in the way, until a word begins or a space is typed. */
function isHelpful({ kind, typed, words, start }: Expected, value: string): boolean {
  if (kind !== "operator" || typed !== "") return true;
  return value[start - 1] === " " && !words.every((word) => word === "&&" || word === "||");
}
