// The editor for TraceQL with its button. What is typed stays here until it runs.

import type { ComponentChildren } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";
import type { Range } from "../time.ts";
import { Editor } from "./editor.tsx";

interface Props {
  /** The query that ran last. */
  query: string;
  range: Range;
  run: (query: string) => void;
  /** The text of the button. */
  action: string;
  label?: string;
  /** True if `run` also takes a text to look for. */
  takesText?: boolean;
  /** Further buttons. */
  children?: ComponentChildren;
}

export function Ask({ query, range, run, action, label, takesText, children }: Props) {
  const [draft, setDraft] = useState(query);
  useLayoutEffect(() => setDraft(query), [query]);
  return (
    <form
      class="ask"
      onSubmit={(event) => {
        event.preventDefault();
        run(draft);
      }}
    >
      <Editor value={draft} range={range} change={setDraft} run={run} label={label} takesText={takesText} />
      {children}
      <button class="btn main" type="submit">
        {action}
      </button>
    </form>
  );
}
