// Gives a service the same colour in every trace. The browser remembers the choice: with so few colours, a hash of the
// name would give two services of most traces the same one.

import { remember, remembered } from "../memory.ts";

/** Services with a colour of their own. */
export const COLOURS = 7;
const REMEMBERED_MAX = 200;

/**
 * Colours the first of `services`, which come busiest first, and adds the new ones to `known`. If two of them are known
 * by one colour, the less busy one borrows another.
 */
export function assigned(services: string[], known: Map<string, number>): Map<string, number> {
  const busiest = services.slice(0, COLOURS);
  const free = new Set(Array(COLOURS).keys());
  const colours = new Map<string, number>();
  for (const service of busiest) {
    const colour = known.get(service) ?? -1;
    if (free.delete(colour)) colours.set(service, colour);
  }
  const users = (colour: number) => [...known.values()].filter((other) => other === colour).length;
  for (const service of busiest.filter((service) => !colours.has(service))) {
    const [colour] = [...free].sort((a, b) => users(a) - users(b));
    free.delete(colour);
    colours.set(service, colour);
    if (!known.has(service)) known.set(service, colour);
  }
  return colours;
}

/** Returns the colours of the busiest services. The others are grey. */
export function serviceColours(busiestFirst: string[]): Map<string, number> {
  let known: Map<string, number>;
  try {
    known = new Map(JSON.parse(remembered("colours")));
  } catch {
    known = new Map();
  }
  const before = known.size;
  const colours = assigned(busiestFirst, known);
  if (known.size > before) {
    // A name can have any length, and the browser's storage is small.
    const kept = [...known].filter(([service]) => service.length <= 200).slice(-REMEMBERED_MAX);
    remember("colours", JSON.stringify(kept));
  }
  return colours;
}
