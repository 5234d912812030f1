// What calls of language models have used: tokens and money. The server's table `llm_calls` says which spans are calls.

import type { Row } from "../ask/api.ts";
import { count } from "../time.ts";

/** A figure is null if no call has it, which is not the same as 0. */
export interface Usage {
  calls: number;
  input: number | null;
  output: number | null;
  /** The part of `input` that came from the provider's cache. */
  cached: number | null;
  cost: number | null;
  /** The successful calls whose tokens are missing from these figures. */
  uncounted: number;
  /** The calls that have token counts, but no price. */
  unpriced: number;
}

export const UNUSED: Usage = {
  calls: 0,
  input: null,
  output: null,
  cached: null,
  cost: null,
  uncounted: 0,
  unpriced: 0,
};

/** The condition for a row of `llm_calls` that has token counts, but no price. */
export const IS_UNPRICED = "cost IS NULL AND coalesce(input_tokens, output_tokens) IS NOT NULL";

/** Reads a row of `llm_calls` with `uncounted` and `unpriced`, or their sums with `calls`, in columns that begin with `prefix`. */
export function usageOf(row: Row, prefix = ""): Usage {
  const figure = (name: string) => (row[prefix + name] === null ? null : Number(row[prefix + name]));
  return {
    calls: Number(row[`${prefix}calls`] ?? 1),
    input: figure("input_tokens"),
    output: figure("output_tokens"),
    cached: figure("cached_tokens"),
    cost: figure("cost"),
    uncounted: figure("uncounted") ?? 0,
    unpriced: figure("unpriced") ?? 0,
  };
}

export function added(one: Usage, other: Usage): Usage {
  const sum = (a: number | null, b: number | null) => (a === null ? b : a + (b ?? 0));
  return {
    calls: one.calls + other.calls,
    input: sum(one.input, other.input),
    output: sum(one.output, other.output),
    cached: sum(one.cached, other.cached),
    cost: sum(one.cost, other.cost),
    uncounted: one.uncounted + other.uncounted,
    unpriced: one.unpriced + other.unpriced,
  };
}

export function callsText({ calls }: { calls: number }): string {
  return `${count(calls)} ${calls === 1 ? "call" : "calls"}`;
}

export function countText(tokens: number | null): string {
  return tokens === null ? "–" : count(tokens);
}

/** Input and output in little room: `1,204 → 96`. Empty if both are unknown. */
export function tokensText({ input, output }: Usage): string {
  return input === null && output === null ? "" : `${countText(input)} → ${countText(output)}`;
}

/** A cost in the currency of the configured prices. One call often costs less than a hundredth. */
export function costText(cost: number | null): string {
  if (cost === null) return "–";
  const decimals = cost > 0 ? Math.max(2, Math.min(9, 2 - Math.floor(Math.log10(cost)))) : 2;
  const [whole, fraction] = cost.toFixed(decimals).split(".");
  return `${count(Number(whole))}.${fraction}`;
}

/** `1,204 tokens in (1,024 cached), 96 out, cost 0.000161`. It also says how many calls the figures leave out,
 * but mentions a missing price only if the view `hasCosts`. */
export function usageText(usage: Usage, hasCosts: boolean = usage.cost !== null): string {
  const { calls, input, output, cached, cost, uncounted, unpriced } = usage;
  if (input === null && output === null && calls === 1) return "no token counts";
  const parts = [
    input !== null && `${count(input)} tokens in${cached ? ` (${count(cached)} cached)` : ""}`,
    output !== null && `${count(output)}${input === null ? " tokens" : ""} out`,
    cost !== null && `cost ${uncounted + unpriced > 0 ? "at least " : ""}${costText(cost)}`,
    uncounted > 0 && `${callsText({ calls: uncounted })} without token counts`,
    hasCosts && unpriced > 0 && `${callsText({ calls: unpriced })} without a price`,
  ];
  return parts.filter(Boolean).join(", ") || "no token counts";
}
