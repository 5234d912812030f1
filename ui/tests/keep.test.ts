// What a reader keeps of a view: a rule, or a saved view.

import assert from "node:assert/strict";
import { test } from "node:test";
import { searchRule } from "../app/parts/rule.ts";
import { readViews } from "../app/parts/saved.tsx";
import { sqlRule } from "../app/rules/files.ts";

const exprOf = (rule: string) => /expr: (.*)/.exec(rule)?.[1];

test("a search becomes a rule file, whatever its text", () => {
  assert.equal(
    searchRule(`{ name = "it's" }`),
    `groups:
  - name: matches
    rules:
      # Fires if a trace in the window matches.
      - alert: Matches
        expr: '{ name = "it''s" }'
        window: 5m
`,
  );
  assert.match(searchRule("  { a }\n\n| count() > 1"), /expr: \|-\n {10}\{ a \}\n\n {10}\| count\(\) > 1\n {8}window/);
  assert.equal(exprOf(searchRule("{\r\n}")), String.raw`"{\r\n}"`);
});

test("a statement without the column value gets it from its first number", () => {
  assert.match(sqlRule("SELECT 1 AS value", ["value"], ["number"]), /sql: 'SELECT 1 AS value'/);
  const rule = sqlRule("SELECT * FROM t -- all", ["at", "name", "n", "m"], ["time", "text", "number", "number"]);
  assert.match(rule, /SELECT "name", "n" AS value FROM \(\n +SELECT \* FROM t -- all\n +\)/);
  assert.match(sqlRule("SELECT name FROM t", ["name"], ["text"]), /SELECT "name", 1 AS value/);
});

test("saved views that cannot be read are left out", () => {
  for (const text of ["", "{", "3", "[3]"]) assert.deepEqual(readViews(text), [], text);
  assert.deepEqual(readViews('[["a", "/ui/sql"], ["b", "https://example.com/"]]'), [["a", "/ui/sql"]]);
});
