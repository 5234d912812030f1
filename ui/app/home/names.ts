// Long names and messages as one reads them at a glance, and rates with a unit that fits.

import { count } from "../time.ts";

export const VAGUE = /^(\/?\*+|\/|(HTTP )?(GET|POST|PUT|PATCH|DELETE|HEAD|OPTIONS)( \/?\**)?|)$/i;

/** Whether many different requests have this name, as gateways give it: `/*`, `GET`, `HTTP POST`. */
export function isVague(name: string): boolean {
  return VAGUE.test(name);
}

/** The first digits of a trace ID. A 64-bit ID is stored with 16 leading zeros. */
export function shortId(id: string): string {
  return id.replace(/^0{16}(?=.)/, "").slice(0, 8);
}

/** A message without the package of its class: `IllegalStateException: No instances available`. */
export function plainMessage(message: string): string {
  return message.replace(/^([a-z_]\w*\.)+(?=[A-Z])/, "");
}

/** The unit in which the busiest service has a number that one can read. */
export function rateUnit(perSecond: number): [number, string] {
  if (perSecond >= 0.5) return [1, "s"];
  return perSecond * 60 >= 0.5 ? [60, "min"] : [3600, "h"];
}

export function number(value: number): string {
  if (value > 0 && value < 0.005) return "< 0.01";
  return value >= 9.95 ? count(Math.round(value)) : String(Number(value.toFixed(value >= 0.095 ? 1 : 2)));
}

export function rate(perSecond: number): string {
  const [factor, unit] = rateUnit(perSecond);
  return `${number(perSecond * factor)}/${unit}`;
}

/** Lower error rates are background noise, and are not highlighted in any view. */
const FAILING_MIN = 0.01;

export function isFailing({ calls, errors }: { calls: number; errors: number }): boolean {
  return errors > 0 && errors >= FAILING_MIN * calls;
}
