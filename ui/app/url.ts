// The URL is the state of the page. `parse` and `print` are inverse to each other.

/** The pages whose paths are their names. */
const NAMED = [
  "search",
  "metrics",
  "services",
  "service",
  "live",
  "sql",
  "rules",
  "usage",
  "engine",
  "models",
] as const;

export type Page = "home" | "trace" | (typeof NAMED)[number];

/** Stands between the values of a parameter that the address has more than once. */
const BETWEEN = "\u001e";

export function listOf(value: string | undefined): string[] {
  return value ? value.split(BETWEEN) : [];
}

export function printList(values: string[]): string {
  return values.join(BETWEEN);
}

/** A page with its parameters. Parameters without a value are left out. */
export interface Place {
  page: Page;
  /** The id of the trace; empty on the other pages. */
  trace: string;
  params: Record<string, string>;
}

/** Parameters that go along from page to page. */
const COMMON = ["from", "to", "tz", "tenant"];

/** A longer value stands behind `#`, which proxies never see and so cannot refuse. */
const QUERY_VALUE_MAX = 2000;

const ROOT = "/ui/";

export function parse(url: URL): Place {
  const [page, ...rest] = url.pathname.slice(ROOT.length).split("/");
  const params: Record<string, string> = {};
  for (const part of [url.search, url.hash]) {
    for (const [key, value] of new URLSearchParams(part.slice(1))) {
      if (value !== "") params[key] = params[key] ? params[key] + BETWEEN + value : value;
    }
  }
  if (page === "trace" && rest[0]) {
    return { page, trace: decodeURIComponent(rest[0]).toLowerCase(), params };
  }
  return { page: NAMED.find((name) => name === page) ?? "home", trace: "", params };
}

export function print(place: Place): string {
  const short = new URLSearchParams();
  const long = new URLSearchParams();
  for (const [key, value] of Object.entries(place.params)) {
    const part = value.length > QUERY_VALUE_MAX ? long : short;
    for (const each of listOf(value)) part.append(key, each);
  }
  const path = place.page === "home" ? "" : place.page === "trace" ? `trace/${place.trace}` : place.page;
  const query = short.size > 0 ? `?${short}` : "";
  return ROOT + path + query + (long.size > 0 ? `#${long}` : "");
}

/** Another page, with the time range, time zone and tenant of this one. */
export function go(from: Place, page: Page, params: Record<string, string> = {}, trace = ""): Place {
  const common = COMMON.filter((key) => from.params[key]).map((key) => [key, from.params[key]]);
  return { page, trace, params: { ...Object.fromEntries(common), ...params } };
}

/** The same page with some parameters changed; an empty value removes one. */
export function change(place: Place, params: Record<string, string>): Place {
  const changed = Object.entries({ ...place.params, ...params }).filter(([, value]) => value !== "");
  return { ...place, params: Object.fromEntries(changed) };
}

/** The address that a trace leads back to if it is opened from `from`. One trace passes its `origin` on to the next. */
export function originAfter(from: Place, origin: string | null): string | null {
  return from.page === "trace" ? origin : print(from);
}
