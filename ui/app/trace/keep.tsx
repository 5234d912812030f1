// The button that keeps a trace beyond its retention, and undoes that.

import { useEffect, useState } from "preact/hooks";
import { json, modify, problemText } from "../ask/api.ts";
import { identity } from "../login.ts";

interface Kept {
  /** RFC 3339; null if the trace is not kept. */
  until: string | null;
}

/** `show` receives the reason why a click has failed, or an empty text. */
export function Keep({ id, show }: { id: string; show: (problem: string) => void }) {
  const path = `/api/traces/${id}/keep`;
  // Undefined while the server is asked. A click before that could shorten the time of a kept trace.
  const [until, setUntil] = useState<string | null>();
  useEffect(() => {
    const stop = new AbortController();
    setUntil(undefined);
    show("");
    json<Kept>(path, stop.signal).then(
      (kept) => setUntil(kept.until),
      // A click will tell the reason.
      () => stop.signal.aborted || setUntil(null),
    );
    return () => stop.abort();
  }, [path]);
  const toggle = () =>
    modify<Kept>(until ? "DELETE" : "PUT", path).then(
      (kept) => {
        setUntil(kept?.until ?? null);
        show("");
      },
      (error) => show(problemText(error)),
    );
  const needed = until ? ["admin"] : ["write", "admin"];
  if (identity?.id && !identity.rights.some((right) => needed.includes(right))) {
    return until ? <span class="quiet">Kept until {until.slice(0, 10)}</span> : null;
  }
  return (
    <button
      class="btn"
      type="button"
      disabled={until === undefined}
      title={until ? "Stop keeping: the normal retention period applies again" : "Keep this trace for a year"}
      onClick={toggle}
    >
      {until ? `Kept until ${until.slice(0, 10)} ✕` : "Keep"}
    </button>
  );
}
