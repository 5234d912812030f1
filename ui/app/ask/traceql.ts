// Terms of TraceQL from what a reader clicks. The grammar itself is the server's.

/** Names that need no quotes in a query. */
const PLAIN = /^[A-Za-z_][\w.\-/]*$/;

/** The attributes that name a pod. As in incidents, the second counts where the first is not set. */
export const POD = "resource.k8s.pod.name";
export const INSTANCE = "resource.service.instance.id";

export const VERSION = "resource.service.version";

/** The attribute that counts in place of another one that is not set. */
export const FALLBACKS = new Map([
  [POD, INSTANCE],
  [VERSION, "resource.container.image.tag"],
]);

export function quote(text: string): string {
  return `"${text.replaceAll("\\", "\\\\").replaceAll('"', '\\"').replaceAll("\n", "\\n")}"`;
}

function escaped(text: string): string {
  return text.replace(/[.*+?^${}()|[\]\\]/g, "\\$&");
}

/** A quoted pattern that matches exactly these texts. */
export function oneOf(texts: string[]): string {
  return quote(texts.map(escaped).join("|"));
}

/** An attribute such as `span.http.route`, quoted where it has to be: `span."a b"`. */
export function attribute(scope: string, key: string): string {
  return `${scope}.${PLAIN.test(key) ? key : quote(key)}`;
}

const SERVICE_CONDITION = /(?<![\w.])(?:resource)?\.service\.name\s*=\s*"((?:[^"\\]|\\.)*)"/g;

/** Returns the services that a query's conditions name, each once. */
export function servicesIn(query: string): string[] {
  const literals = [...query.matchAll(SERVICE_CONDITION)].map(([, literal]) => literal);
  return [...new Set(literals)].map((literal) => literal.replace(/\\(.)/g, (_, sign) => (sign === "n" ? "\n" : sign)));
}

/** Matches a value whose type is unknown, because SQL's `attr()` returned it as a string. */
export function equalsUntyped(field: string, value: string): string {
  const asString = `${field} = ${quote(value)}`;
  return isAmbiguous(value) ? `(${field} = ${value} || ${asString})` : asString;
}

/** Returns true if a value could be stored as a number or a boolean, and also as a string. */
export function isAmbiguous(value: string): boolean {
  if (/^-?\d{19}$/.test(value)) return BigInt(value.replace("-", "")) < 2n ** 63n;
  return /^(-?\d{1,18}(\.\d+)?|true|false)$/.test(value);
}
