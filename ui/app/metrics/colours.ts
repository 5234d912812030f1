// Gives each series one colour on all charts of a page.

import { COLOURED } from "../parts/timeplot.tsx";
import type { Series } from "./data.ts";

/** Returns what identifies each series of a chart. A quantile counts only if the chart has several. */
export function keysOf(series: (Pick<Series, "labels"> & Partial<Series>)[]): string[] {
  const quantiles = new Set(series.map(({ labels }) => labels.find(([key]) => key === "p")?.[1]));
  const counts = ([key]: [string, string]) => key !== "__name__" && (key !== "p" || quantiles.size > 1);
  return series.map(({ labels, terms = [] }) => JSON.stringify([...labels.filter(counts).sort(), ...terms.toSorted()]));
}

/**
 * `charts` has the keys of each chart, the largest series first. The charts take turns, so that the top series of each
 * have a colour. No two series of a chart share one. Series that are left out are grey.
 */
export function coloursOf(charts: string[][]): Map<string, number> {
  const colours = new Map<string, number>();
  const all = charts.map((keys) => ({ keys, has: new Set(keys), used: new Set<number>() }));
  for (let rank = 0; rank < COLOURED; rank++) {
    for (const key of all.flatMap(({ keys }) => keys[rank] ?? [])) {
      const showing = all.filter(({ has }) => has.has(key));
      let colour = 0;
      while (showing.some(({ used }) => used.has(colour))) colour++;
      if (colours.has(key) || colour >= COLOURED) continue;
      colours.set(key, colour);
      for (const { used } of showing) used.add(colour);
    }
  }
  return colours;
}
