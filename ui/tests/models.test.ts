import assert from "node:assert/strict";
import { test } from "node:test";
import { isMessageEvent, isMessageKey } from "../app/models/said.tsx";
import { callsStatement } from "../app/models/statements.ts";
import { added, costText, tokensText, UNUSED, usageText } from "../app/models/usage.ts";

test("the panel folds the attributes and events that hold messages, and no others", () => {
  const folded = ["gen_ai.input.messages", "gen_ai.prompt.10.content", "llm.output_messages.0.message.role"];
  assert.deepEqual([...folded, "gen_ai.prompt.name", "gen_ai.request.model"].filter(isMessageKey), folded);
  assert.ok(isMessageEvent({ name: "gen_ai.user.message" }));
  assert.ok(isMessageEvent({ name: "details", attributes: [{ key: "gen_ai.output.messages" }] }));
  assert.ok(!isMessageEvent({ name: "exception" }));
});

test("a missing count is not 0, and a cost says how many calls it leaves out", () => {
  const priced = { calls: 1, input: 1204, output: null, cached: 1024, cost: 0.000_161_4, uncounted: 0, unpriced: 0 };
  const bare = { ...UNUSED, calls: 1, uncounted: 1 };
  assert.equal(tokensText(bare), "");
  assert.equal(usageText(bare), "no token counts");
  assert.equal(tokensText(added(bare, priced)), "1,204 → –");
  assert.equal(
    usageText(added(priced, bare)),
    "1,204 tokens in (1,024 cached), cost at least 0.000161, 1 call without token counts",
  );
  assert.deepEqual([0, 0.5, 1234.567, null].map(costText), ["0.00", "0.500", "1,234.57", "–"]);
});

test("the address cannot write the statement for a list of calls", () => {
  const chosen = { model: "it's", service: "", isFailed: false };
  const statement = callsStatement({ from: 0, to: 1 }, chosen, { column: "1; DROP", isDescending: false });
  assert.match(statement, /= 'it''s' .*\nORDER BY start_time DESC NULLS LAST$/);
});
