// Shows the TraceQL that ran for a text or a condition.

import { usePlace } from "../place.ts";
import { change, print } from "../url.ts";

export function Ran({ typed, query, note }: { typed: string; query: string; note?: string }) {
  const place = usePlace();
  if (typed === query) return null;
  return (
    <p class="ran quiet">
      Ran as{" "}
      <a href={print(change(place, { q: query }))} title="Edit this TraceQL query">
        <code>{query}</code>
      </a>{" "}
      {note}
    </p>
  );
}
