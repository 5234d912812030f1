// Shows the TraceQL that ran for a condition, or the fields in which a text was found.

import { LoadStatus } from "../parts/load.tsx";
import { usePlace } from "../place.ts";
import { change, print } from "../url.ts";
import type { TextSearch } from "./fields.ts";
import type { Input } from "./text.ts";

export function Ran({ input, search }: { input: Input; search?: TextSearch }) {
  const place = usePlace();
  const { query = input.query, isFound, fields = [] }: Partial<TextSearch> = search ?? {};
  if (query === undefined) return input.load.problem ? <LoadStatus load={input.load} /> : null;
  const isText = isFound || input.isText;
  const hint = !isText && input.reading?.hint;
  if (input.typed === query) return hint ? <p class="ran">{hint}</p> : null;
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
