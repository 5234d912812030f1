// Places services from left to right by who calls whom: each stands right of its callers, and few
// lines cross. Calls over several columns pass between the services there.

export interface Call {
  client: string;
  server: string;
  calls: number;
}

export interface Point {
  x: number;
  y: number;
}

/** The left edge, the middle and the width of a service. */
export interface Box extends Point {
  width: number;
}

export interface Layout<T extends Call> {
  services: Map<string, Box>;
  /** The points through which the line of each call goes. */
  lines: { call: T; points: Point[] }[];
  width: number;
  height: number;
}

export const BOX = { width: 180, height: 40, gapX: 76, gapY: 18 };
/** With more columns, the gaps between them are narrower. */
const ROOMY_COLUMNS_MAX = 5;
const NARROW_GAP = 48;
const SWEEPS = 12;

/** A service, or a bend of a line that passes this column. */
interface Place {
  name: string;
  column: number;
  before: Place[];
  after: Place[];
  y: number;
}

/** A column is as wide as its widest service. `leastGap` leaves room for labels between the columns. */
export function layout<T extends Call>(calls: T[], widthOf = (_: string) => BOX.width, leastGap = 0): Layout<T> {
  const all = [...calls].sort((a, b) => b.calls - a.calls);
  const names = [...new Set(all.flatMap(({ client, server }) => [client, server]))];
  const forward = withoutCircles(names, all);
  const columnOf = columns(names, forward);
  const services = new Map<string, Place>(
    names.map((name) => [name, { name, column: columnOf.get(name) ?? 0, before: [], after: [], y: 0 }]),
  );
  const places = [...services.values()];
  const bends = new Map<T, Place[]>();
  for (const call of forward) {
    const [from, to] = [services.get(call.client) as Place, services.get(call.server) as Place];
    const way: Place[] = [];
    let last = from;
    for (let column = from.column + 1; column < to.column; column++) {
      const bend: Place = { name: "", column, before: [last], after: [], y: 0 };
      last.after.push(bend);
      way.push(bend);
      places.push(bend);
      last = bend;
    }
    last.after.push(to);
    to.before.push(last);
    bends.set(call, way);
  }
  const height = arrange(places);
  const widths: number[] = [];
  for (const { name, column } of services.values()) widths[column] = Math.max(widths[column] ?? 0, widthOf(name));
  const gap = Math.max(leastGap, widths.length > ROOMY_COLUMNS_MAX ? NARROW_GAP : BOX.gapX);
  const edges = [0];
  for (const width of widths) edges.push(edges[edges.length - 1] + width + gap);
  const x = ({ column }: Place) => edges[column];
  const right = ({ column }: Place) => edges[column] + widths[column];
  const lines = all.map((call) => {
    const [from, to] = [services.get(call.client) as Place, services.get(call.server) as Place];
    const way = (bends.get(call) ?? []).flatMap((bend) => [
      { x: x(bend), y: bend.y },
      { x: right(bend), y: bend.y },
    ]);
    return { call, points: [{ x: right(from), y: from.y }, ...way, { x: x(to), y: to.y }] };
  });
  const boxOf = (place: Place): Box => ({ x: x(place), y: place.y, width: widths[place.column] });
  return {
    services: new Map([...services].map(([name, place]) => [name, boxOf(place)])),
    lines,
    width: Math.max(0, ...places.map(right)),
    height,
  };
}

/** Leaves out calls that lead back to a caller, the rarest first. */
function withoutCircles<T extends Call>(names: string[], calls: T[]): T[] {
  const after = new Map<string, Set<string>>(names.map((name) => [name, new Set()]));
  const reaches = (from: string, to: string) => {
    const seen = new Set([from]);
    for (const name of seen) {
      if (name === to) return true;
      for (const next of after.get(name) ?? []) seen.add(next);
    }
    return false;
  };
  return calls.filter(({ client, server }) => {
    if (reaches(server, client)) return false;
    after.get(client)?.add(server);
    return true;
  });
}

/** The column of each service: one behind its last caller. */
function columns(names: string[], calls: Call[]): Map<string, number> {
  const found = new Map(names.map((name) => [name, 0]));
  for (let isChanged = true; isChanged;) {
    isChanged = false;
    for (const { client, server } of calls) {
      const least = (found.get(client) ?? 0) + 1;
      if ((found.get(server) ?? 0) >= least) continue;
      found.set(server, least);
      isChanged = true;
    }
  }
  return found;
}

/** Orders each column and sets the middle of each place. Returns the height of all. */
function arrange(places: Place[]): number {
  const columns: Place[][] = [];
  for (const place of places) {
    columns[place.column] ??= [];
    columns[place.column].push(place);
  }
  const room = (place: Place) => (place.name ? BOX.height : BOX.height / 3) + BOX.gapY;
  const stack = (column: Place[]) => {
    let top = 0;
    for (const place of column) {
      place.y = top + room(place) / 2;
      top += room(place);
    }
    return top;
  };
  const height = Math.max(...columns.map(stack));
  for (const column of columns) {
    const shift = (height - column.reduce((sum, place) => sum + room(place), 0)) / 2;
    for (const place of column) place.y += shift;
  }
  for (let sweep = 0; sweep < SWEEPS; sweep++) {
    const isForth = sweep % 2 === 0;
    for (const column of isForth ? columns : [...columns].reverse()) {
      const wanted = new Map(
        column.map((place) => {
          const near = isForth ? place.before : place.after;
          return [place, near.length > 0 ? near.reduce((sum, { y }) => sum + y, 0) / near.length : place.y];
        }),
      );
      column.sort((a, b) => (wanted.get(a) ?? 0) - (wanted.get(b) ?? 0));
      // Move each place as near as possible to its wanted height without overlap: first from the top down, then from
      // the bottom up.
      let top = 0;
      for (const place of column) {
        place.y = Math.max(top + room(place) / 2, wanted.get(place) ?? 0);
        top = place.y + room(place) / 2;
      }
      let end = height;
      for (const place of [...column].reverse()) {
        place.y = Math.min(end - room(place) / 2, place.y);
        end = place.y - room(place) / 2;
      }
    }
  }
  return height;
}
