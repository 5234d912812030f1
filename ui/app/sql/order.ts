// Sorts the rows that the SQL page has loaded.

import type { Result } from "./result.ts";

/** Returns the numbers of the rows, sorted by a column. Nulls come last, and equal rows keep their order. */
export function rowsInOrder(result: Result, column: number, isDescending: boolean): number[] {
  const keys = Array.from({ length: result.length }, (_, row) => sortKey(result, row, column));
  const { compare: compareTexts } = new Intl.Collator("en", { numeric: true });
  const direction = isDescending ? -1 : 1;
  return [...keys.keys()].sort((a, b) => {
    const left = keys[a];
    const right = keys[b];
    if (left === null || right === null) return Number(left === null) - Number(right === null);
    if (typeof left === "string" || typeof right === "string") return direction * compareTexts(`${left}`, `${right}`);
    return direction * (Number(left > right) - Number(left < right));
  });
}

function sortKey(result: Result, row: number, column: number): string | number | bigint | null {
  const value = result.value(row, column);
  if (typeof value !== "number") return value;
  if (Number.isNaN(value)) return null;
  // A double cannot tell large integers apart.
  const digits = Math.abs(value) > Number.MAX_SAFE_INTEGER && result.text(row, column);
  return digits && /^-?\d+$/.test(digits) ? BigInt(digits) : value;
}
