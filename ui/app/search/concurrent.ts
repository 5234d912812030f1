// Differences compare whole traces, and a trace can pass through several faults. The server's incidents say which
// fault an attribute belongs to.

import type { Difference, Incident } from "../ask/analysis.ts";

function hasEvidence({ evidence, failure }: Incident, { service, condition, key, value }: Difference): boolean {
  return [...evidence, ...failure].some(
    (it) =>
      (it.service === service && it.condition === condition) ||
      it.same.some((same) => same.key === key && same.value === value),
  );
}

/** Returns the differences that are evidence of other incidents, but not of the one with this `id`. */
export function ofOtherIncidents(differences: Difference[], incidents: Incident[], id: string): Difference[] {
  const own = incidents.filter((incident) => incident.id === id);
  // In another time range, the same fault may have another id.
  if (own.length === 0) return [];
  return differences.filter(
    (it) => !own.some((one) => hasEvidence(one, it)) && incidents.some((other) => hasEvidence(other, it)),
  );
}
