// Conversations with language models, as the server computes them.

import { ask, interrupted, showWarning } from "../ask/api.ts";
import type { Range } from "../time.ts";
import { go, type Place, print } from "../url.ts";
import type { Usage } from "./usage.ts";

/** A figure is null if no call has it. */
export interface Totals {
  calls: number;
  errors: number;
  inputTokens: number | null;
  cachedTokens: number | null;
  outputTokens: number | null;
  cost: number | null;
  callsWithoutCounts: number;
  callsWithoutPrice: number;
}

export interface Summary extends Totals {
  id: string;
  service: string | null;
  startUnixNano: number;
  turns: number;
}

export interface Message {
  position: number;
  role: string;
  kind: "text" | "reasoning" | "tool_call" | "tool_result" | "media" | "raw";
  text: string;
  toolName: string | null;
  isOutput: boolean;
}

export interface Call extends Totals {
  spanId: string;
  model: string | null;
  subAgent: string | null;
  durationNanos: number;
  error: string | null;
  droppedAttributes: number;
  messages: Message[];
  failedTools: { spanId: string; name: string; error: string | null }[];
}

export interface Turn {
  traceId: string;
  startUnixNano: number;
  durationNanos: number;
  totals: Totals;
  calls: Call[];
}

export interface Conversation {
  id: string;
  totals: Totals;
  turns: Turn[];
}

/** The conversations that the view Models lists. */
export const CONVERSATIONS_MAX = 50;

function get<T>(path: string, parameters: Record<string, string>, signal: AbortSignal): Promise<T> {
  return ask(`${path}?${new URLSearchParams(parameters)}`, { signal }, (answer) => {
    showWarning(answer.headers, signal);
    return answer.json().catch(interrupted);
  });
}

export function mostExpensive({ from, to }: Range, signal: AbortSignal) {
  const [start, end] = [from, to].map((ms) => new Date(ms).toISOString());
  const parameters = { start, end, limit: String(CONVERSATIONS_MAX) };
  return get<{ conversations: Summary[]; hasMore: boolean; totals: Totals }>("/api/conversations", parameters, signal);
}

/** Reads a conversation from start to end, whatever the time range of the page. */
export function conversationById(id: string, signal: AbortSignal): Promise<Conversation> {
  return get("/api/conversation", { id }, signal);
}

export function conversationHref(from: Place, id: string): string {
  return print(go(from, "models", { conversation: id }));
}

export function usageOfTotals(totals: Totals): Usage {
  const { calls, cost, callsWithoutCounts, callsWithoutPrice } = totals;
  return {
    calls,
    input: totals.inputTokens,
    output: totals.outputTokens,
    cached: totals.cachedTokens,
    cost,
    uncounted: callsWithoutCounts,
    unpriced: callsWithoutPrice,
  };
}
