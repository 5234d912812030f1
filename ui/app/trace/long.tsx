// A text of any length in the panel.

import { useState } from "preact/hooks";
import { count } from "../time.ts";

/** Longer values are cut until the reader asks for them. */
export const VALUE_MAX = 400;
/** A text of many lines is shown up to this length: the reason often stands in the last line of a stack trace. */
const LINES_MAX = 4000;

/** The beginning of a text, with a button for the rest. */
export function Long({ text, most = text.includes("\n") ? LINES_MAX : VALUE_MAX }: { text: string; most?: number }) {
  const [isWhole, setWhole] = useState(false);
  const shown = isWhole ? text : text.slice(0, most);
  return (
    <>
      {shown}
      {shown.length < text.length && (
        <button class="link" type="button" onClick={() => setWhole(true)}>
          … all {count(text.length)} characters
        </button>
      )}
    </>
  );
}
