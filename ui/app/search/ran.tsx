// Shows the TraceQL that ran for a condition, or the fields in which a text was found.

import { usePlace } from "../place.ts";
import { change, print } from "../url.ts";
import type { TextSearch } from "./fields.ts";
import { asQuery, unitHint } from "./text.ts";

export function Ran({ typed, query, isFound, fields = [] }: TextSearch & { typed: string }) {
  const place = usePlace();
  const hint = unitHint(query);
  if (typed === query) return hint ? <p class="ran">{hint}</p> : null;
  const isText = isFound || !asQuery(typed);
  const outcome = fields.length > 0 ? `Found the text in ${fields.join(", ")}.` : "Searched all fields for the text.";
  return (
    <p class="ran quiet">
      {isText ? outcome : "Ran as"}{" "}
      <a class={isText ? "link" : ""} href={print(change(place, { q: query }))} title="Edit this TraceQL query">
        {isText ? "Edit as TraceQL" : <code>{query}</code>}
      </a>
      {hint && <b> {hint}</b>}
    </p>
  );
}
