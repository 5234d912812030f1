// Views zoom to the minutes that have spans: of the last hour, a new server has seen only a few.

import { useLayoutEffect, useState } from "preact/hooks";
import { elapsed, volume } from "../ask/volume.ts";
import { adjust, usePlace } from "../place.ts";
import { period, type Range } from "../time.ts";

/**
 * Returns the part of `asked` that a view shows, or null until it is known. After a change of `asked`, it returns the
 * old part until the new one is known.
 */
export function useShown(asked: Range): Range | null {
  const { tenant, whole } = usePlace().params;
  const [shown, setShown] = useState<Range | null>(null);
  useLayoutEffect(() => {
    if (whole) return;
    const stop = new AbortController();
    const show = (range: Range) => stop.signal.aborted || setShown(range);
    // The view's own question meets the same error, and shows it.
    volume(asked, stop.signal).then(
      ({ shown }) => show(shown),
      () => show(asked),
    );
    return () => stop.abort();
  }, [asked, tenant, whole]);
  return whole ? asked : shown;
}

/** Says that a view shows only a part of its time range, and offers the whole. */
export function Zoomed({ asked, shown, filled }: { asked: Range; shown: Range | null; filled?: Range }) {
  const { tz, whole } = usePlace().params;
  const isZoomed = shown && shown.to - shown.from < asked.to - asked.from && shown.from >= asked.from;
  if (!whole && !isZoomed) return null;
  return (
    <span class="zoomed quiet">
      {isZoomed && `Only ${period(elapsed(shown, Date.now(), filled), tz === "utc")} has spans. `}
      <button class="link" type="button" onClick={() => adjust({ whole: whole ? "" : "1" })}>
        {whole ? "Zoom to data" : "Show full time range"}
      </button>
    </span>
  );
}
