// All keys, and what the browser keeps: theme and whether single keys do anything.

import { useEffect, useRef, useState } from "preact/hooks";
import { areKeysOn, switchKeys } from "../keys.ts";
import { remember, remembered } from "../memory.ts";
import { settings } from "../settings.ts";
import { applyTheme, coloursChanged } from "../trace/theme.ts";

/** The list that `?` shows. */
const HELP: [string, string][] = [
  ["/", "Go to a trace, service or query"],
  ["t", "Time range"],
  ["j k ↓ ↑", "Next and previous row"],
  ["Enter", "Open the row"],
  ["→ ←", "Expand or collapse child spans"],
  ["e", "Next error"],
  ["c", "Next span on the critical path"],
  ["f", "Find in trace"],
  ["x", "Collapse or expand similar spans"],
  ["z 0", "Zoom to the span, or reset the zoom"],
  ["[ ]", "Previous and next trace in the search results"],
  ["Ctrl Enter", "Run the query"],
  ["Esc", "Back"],
  ["?", "Show keyboard shortcuts"],
];

const THEMES = [
  ["", "system default"],
  ["light", "light"],
  ["dark", "dark"],
];

export function Help({ close }: { close: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [, redraw] = useState({});
  useEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog ref={dialog} class="card help" aria-labelledby="help-title" onClose={close}>
      <header>
        <h2 id="help-title">Keyboard shortcuts</h2>
        <button class="btn" type="button" onClick={() => dialog.current?.close()}>
          Close
        </button>
      </header>
      <dl>
        {HELP.map(([keys, what]) => (
          <div key={keys}>
            <dt>
              {keys.split(" ").map((key) => (
                <kbd key={key}>{key}</kbd>
              ))}
            </dt>
            <dd>{what}</dd>
          </div>
        ))}
      </dl>
      <label>
        <input type="checkbox" checked={areKeysOn()} onChange={(event) => switchKeys(event.currentTarget.checked)} />
        Enable single-key shortcuts
      </label>
      <label>
        Colours{" "}
        <select
          value={remembered("theme")}
          onChange={(event) => {
            remember("theme", event.currentTarget.value);
            applyTheme();
            coloursChanged();
            redraw({});
          }}
        >
          {THEMES.map(([value, name]) => (
            <option key={value} value={value}>
              {name}
            </option>
          ))}
        </select>
      </label>
      <p class="quiet">Skein {settings.version}</p>
    </dialog>
  );
}
