// The waterfall: some forty rows of elements that are filled anew while one scrolls, over one canvas
// with the bars. This class owns its elements; Preact only provides the empty element around them.

import { count, duration } from "../time.ts";
import type { Note } from "./notes.ts";
import type { Rows } from "./rows.ts";
import { ERROR, type Spans } from "./spans.ts";
import { canvasOf, colours } from "./theme.ts";
import { ticksOf } from "./ticks.ts";
import { alone, type Tree } from "./tree.ts";
import { Widths } from "./widths.ts";

/** Below this width the name stands above its bar, in rows for fingers. */
const NARROW_MAX = 600;
/** Firefox bounds the height of an element at some 17 million pixels, Chromium at 33 million. */
const HEIGHT_MAX = 16_000_000;
const INDENT = 13;
/** Deeper spans are indented less, so that their names stay in sight. */
const INDENTS = 10;
const LEFT = 12;
/** Room for the duration behind a bar that ends at the end. */
const LABEL = 74;
/** The columns are made wide enough for this many rows from the top, and for those in sight. */
const MEASURED_ROWS = 200;
const BAR = { height: 11, path: 13, pathHeight: 2.4 };

/** The data behind the waterfall. `tree` and `rows` are missing while spans still arrive. */
export interface Model {
  spans: Spans;
  tree?: Tree;
  rows?: Rows;
  /** The colour of each service by its number; undefined for grey. */
  colourOf: (service: number) => string;
  /** Spans that the reader looks for, or null. */
  found: Uint8Array | null;
  /** The times of the events on a span. */
  events?: Map<number, number[]>;
  /** The status code of a span with an error, or an empty text. */
  codeOf?: (span: number) => string;
  notesOf?: (span: number) => Note[];
}

interface RowElements {
  row: HTMLElement;
  name: HTMLElement;
  dot: HTMLElement;
  many: HTMLElement;
  service: HTMLElement;
  label: HTMLElement;
  error: HTMLElement;
  more: HTMLElement;
  time: HTMLElement;
  notes: HTMLElement;
}

export class Waterfall {
  private model: Model | undefined;
  private readonly pool: RowElements[] = [];
  private readonly canvas = document.createElement("canvas");
  private readonly ruler = element("div", "ruler");
  private readonly layer = element("div", "layer");
  private readonly spacer = element("div", "spacer");
  private readonly scroller = element("div", "rows");
  /** A copy of the root's row, which stays on top while its spans scroll. */
  private readonly pinned = element("div", "pinned");
  private readonly pinnedCanvas = document.createElement("canvas");
  private readonly pinnedRow = rowElements();
  private readonly widths = new Widths();
  private readonly observer = new ResizeObserver(() => this.draw());
  /** The rows that the first elements of the pool show. The count is 0 after any change but scrolling. */
  private filled = { first: 0, count: 0 };
  private frame = 0;
  /** The times and the width for which the ruler has its texts. */
  private rulerFor = "";
  private selected = -1;
  /** The height at which the selected row was last in sight, after scrolling to it. Else 0. */
  private followedAt = 0;
  private from = 0;
  private to = 1;
  /** The left edge of the bars. */
  private barLeft = 352;
  /** Pixels to the right of the bars: for the last duration, and for notes. */
  private barRight = LABEL;
  private size = sizeOf(NARROW_MAX);

  constructor(
    private readonly host: HTMLElement,
    private readonly chosen: (span: number) => void,
  ) {
    this.scroller.tabIndex = 0;
    this.scroller.setAttribute("role", "treegrid");
    this.scroller.setAttribute("aria-label", "Spans");
    this.scroller.setAttribute("aria-readonly", "true");
    this.canvas.setAttribute("aria-hidden", "true");
    this.spacer.setAttribute("role", "presentation");
    this.layer.setAttribute("role", "rowgroup");
    this.pinned.setAttribute("aria-hidden", "true");
    this.pinned.append(this.pinnedCanvas);
    this.layer.append(this.pinned, this.canvas);
    this.spacer.append(this.layer);
    this.scroller.append(this.spacer);
    this.ruler.setAttribute("aria-hidden", "true");
    host.append(this.ruler, this.scroller);
    this.scroller.addEventListener("scroll", () => this.paintSoon(), { passive: true });
    this.layer.addEventListener("click", (event) => this.click(event));
    this.layer.addEventListener("dblclick", (event) => this.toggleAt(event));
    this.observer.observe(this.scroller);
    addEventListener("colours", this.draw);
  }

  end() {
    this.observer.disconnect();
    removeEventListener("colours", this.draw);
    cancelAnimationFrame(this.frame);
    this.host.replaceChildren();
  }

  show(model: Model) {
    const isFirst = !this.model;
    this.model = model;
    if (isFirst || this.to <= this.from) this.zoom(model.spans.from, model.spans.to);
    this.draw();
  }

  zoom(from: number, to: number) {
    this.from = from;
    this.to = to > from ? to : from + 1;
    this.draw();
  }

  focus() {
    this.scroller.focus({ preventScroll: true });
  }

  /** Marks a span. Scrolls to it if it is out of sight and `isFollowed` is true. */
  select(span: number, isFollowed = true) {
    this.selected = span;
    const rows = this.model?.rows;
    if (rows && span >= 0 && isFollowed) this.scrollTo(rows.rowOf(span));
    this.followedAt = isFollowed ? this.scroller.clientHeight : 0;
    this.draw();
  }

  private get rowCount(): number {
    return this.model?.rows?.length ?? this.model?.spans.length ?? 0;
  }

  /** The pixels above the first visible row, of all rows as if there were no bound. */
  private offsetOf(scrollTop: number, height: number): number {
    const all = this.rowCount * this.size.row;
    const offset = all <= HEIGHT_MAX ? scrollTop : (scrollTop / (HEIGHT_MAX - height)) * (all - height);
    // After rows were folded, `scrollTop` may lie beyond the last one.
    return Math.max(0, Math.min(offset, all - height));
  }

  private scrollTo(row: number) {
    // The height of rows depends on the width, and that of the scroller on the rows. So set both before measuring.
    this.size = sizeOf(this.scroller.clientWidth);
    const all = this.rowCount * this.size.row;
    this.spacer.style.height = `${Math.min(all, HEIGHT_MAX)}px`;
    const { clientHeight } = this.scroller;
    const top = row * this.size.row;
    let offset = this.offsetOf(this.scroller.scrollTop, clientHeight);
    const covered = offset > 0 ? this.size.row : 0;
    if (top >= offset + covered && top + this.size.row <= offset + clientHeight) return;
    // Also show some rows before the span, seen in the direction of scrolling.
    offset = top < offset + covered ? top - 3 * this.size.row : top + 4 * this.size.row - clientHeight;
    offset = Math.max(0, Math.min(offset, all - clientHeight));
    this.scroller.scrollTop =
      all <= HEIGHT_MAX ? offset : (offset / (all - clientHeight)) * (HEIGHT_MAX - clientHeight);
  }

  /** Draws everything anew. */
  readonly draw = () => {
    this.filled = { first: 0, count: 0 };
    this.paintSoon();
  };

  private paintSoon() {
    if (this.frame) return;
    this.frame = requestAnimationFrame(() => this.paint());
  }

  /** Draws now, for the next picture that the browser shows. */
  drawNow() {
    if (this.frame) this.paint();
  }

  private paint() {
    cancelAnimationFrame(this.frame);
    this.frame = 0;
    const model = this.model;
    if (!model) return;
    // Sentences that arrive above the waterfall take room from it, and must not push the selected row out.
    if (model.rows && this.scroller.clientHeight < this.followedAt) this.select(this.selected);
    // Read all sizes first. After a change of the elements, the browser would lay them out again to answer.
    const { clientWidth: width, clientHeight: height, scrollTop } = this.scroller;
    const isNarrow = width < NARROW_MAX;
    this.host.classList.toggle("narrow", isNarrow);
    this.size = sizeOf(width);
    this.spacer.style.height = `${Math.min(this.rowCount * this.size.row, HEIGHT_MAX)}px`;
    this.layer.style.height = `${height}px`;
    this.scroller.setAttribute("aria-rowcount", String(this.rowCount));
    const context = canvasOf(this.canvas, width, height);
    if (!context) return;
    const offset = this.offsetOf(scrollTop, height);
    const first = Math.floor(offset / this.size.row);
    const shift = first * this.size.row - offset;
    const visible = Math.min(this.rowCount - first, Math.ceil(height / this.size.row) + 1);
    // Not while the reader scrolls, or the bars would move sideways.
    if (this.filled.count === 0) {
      this.measure(model, 0, Math.min(this.rowCount, MEASURED_ROWS));
      this.measure(model, first, first + visible);
    }
    const [names, notes] = this.widths.within(width);
    [this.barLeft, this.barRight] = isNarrow ? [LEFT, LABEL] : [names, LABEL + notes];
    this.paintRuler(context, width, height);
    this.paintPinned(model, offset > 0 ? first : -1, width);
    const [keptFrom, keptTo] = this.keepRows(first, visible);
    for (let at = 0; at < visible; at++) {
      const span = model.rows ? model.rows.spans[first + at] : first + at;
      const top = Math.round(at * this.size.row + shift);
      const elements = this.elements(at);
      elements.row.style.transform = `translateY(${top}px)`;
      if (at < keptFrom || at >= keptTo) {
        this.fill(elements, model, span, width);
        this.describe(elements.row, model, span, first + at);
      }
      this.paintRow(context, model, span, top, width);
    }
    for (let at = Math.max(0, visible); at < this.pool.length; at++) this.pool[at].row.hidden = true;
    const active = model.rows && this.selected >= 0 ? model.rows.rowOf(this.selected) - first : -1;
    if (active >= 0 && active < visible) this.scroller.setAttribute("aria-activedescendant", this.pool[active].row.id);
    else this.scroller.removeAttribute("aria-activedescendant");
    if (active < 0 || active >= visible) this.followedAt = 0;
  }

  private measure(model: Model, fromRow: number, toRow: number) {
    for (let row = fromRow; row < toRow; row++) {
      const span = model.rows ? model.rows.spans[row] : row;
      const left = LEFT + indent(model.spans.depth[span]);
      this.widths.add(left, labelsOf(model, span), model.codeOf?.(span) ?? "", model.notesOf?.(span) ?? []);
    }
  }

  /** Shows the root of the row `first` on top of that row. With -1 nothing is pinned. */
  private paintPinned(model: Model, first: number, width: number) {
    const { tree, rows } = model;
    this.pinned.hidden = first < 0 || !tree || !rows;
    if (first < 0 || !tree || !rows) {
      this.pinnedRow.row.remove();
      return;
    }
    let root = rows.spans[first];
    while (tree.parent[root] !== root) root = tree.parent[root];
    if (!this.pinnedRow.row.parentNode) this.pinned.append(this.pinnedRow.row);
    this.fill(this.pinnedRow, model, root, width);
    const context = canvasOf(this.pinnedCanvas, width, this.size.row);
    if (context) this.paintRow(context, model, root, 0, width);
  }

  /**
   * Prepares the pool for `count` rows from `first` on. Elements of rows that were scrolled out of sight go to the other
   * end. Returns the part of the pool that shows the right rows already.
   */
  private keepRows(first: number, count: number): [number, number] {
    const moved = first - this.filled.first;
    const canKeep = count === this.filled.count && Math.abs(moved) < count;
    this.filled = { first, count };
    if (!canKeep) return [0, 0];
    const gone = this.pool.splice(moved > 0 ? 0 : count + moved, Math.abs(moved));
    const at = moved > 0 ? count - moved : 0;
    // Screen readers follow the order of the elements.
    (this.pool[at - 1]?.row ?? this.canvas).after(...gone.map(({ row }) => row));
    this.pool.splice(at, 0, ...gone);
    return [Math.max(0, -moved), Math.min(count, count - moved)];
  }

  /** Pixels of a time from the left edge of the row. */
  private x(nanos: number, width: number): number {
    const share = (nanos - this.from) / (this.to - this.from);
    return this.barLeft + Math.max(-0.01, Math.min(1.01, share)) * (width - this.barLeft - this.barRight);
  }

  private paintRuler(context: CanvasRenderingContext2D, width: number, height: number) {
    const base = this.model?.spans.from ?? 0;
    const room = width - this.barLeft - this.barRight;
    const marks = ticksOf(this.from - base, this.to - base, Math.floor(room / 70));
    context.fillStyle = colours().hair;
    for (const { nanos } of marks) context.fillRect(Math.round(this.x(nanos + base, width)), 0, 1, height);
    const view = `${this.from} ${this.to} ${base} ${this.barLeft} ${room}`;
    if (view === this.rulerFor) return;
    this.rulerFor = view;
    const texts = marks.map(({ nanos, label }) => {
      const text = element("span");
      text.textContent = label;
      text.style.left = `${this.x(nanos + base, width)}px`;
      return text;
    });
    const title = element("b");
    title.textContent = "Service and operation";
    this.ruler.replaceChildren(title, ...texts);
  }

  /** Tells screen readers which row this is. */
  private describe(to: HTMLElement, { spans, rows }: Model, span: number, row: number) {
    to.setAttribute("aria-rowindex", String(row + 1));
    to.setAttribute("aria-level", String(spans.depth[span] + 1));
    if (rows?.hasChildren(span)) to.setAttribute("aria-expanded", String(rows.isOpen(span)));
    else to.removeAttribute("aria-expanded");
    to.setAttribute("aria-selected", String(span === this.selected));
  }

  private fill(to: RowElements, model: Model, span: number, width: number) {
    const { spans, tree, rows, colourOf, found } = model;
    const members = rows?.members(span) ?? 1;
    const isError = spans.status[span] === ERROR;
    const isOpen = rows?.isOpen(span) ?? true;
    const hasChildren = rows?.hasChildren(span) ?? false;
    to.row.hidden = false;
    to.row.dataset.span = String(span);
    const isFound = found?.subarray(span, rows?.endOf(span) ?? span + 1).includes(1) ?? false;
    to.row.classList.toggle("found", isFound);
    to.row.classList.toggle("other", found !== null && !isFound);
    // In a narrow waterfall, the name takes the part of the line that the notes leave.
    to.name.style.width = this.barLeft === LEFT ? "" : `${this.barLeft - 8}px`;
    to.name.style.paddingLeft = `${LEFT + indent(spans.depth[span])}px`;
    to.dot.style.background = isError ? "var(--error)" : colourOf(spans.service[span]);
    const spread = rows?.isFolding && tree && tree.alike[span] > 0 && members === 1 ? tree.alike[span] : 0;
    write(to.many, members > 1 ? `${members} ×` : spread > 0 ? `1 of ${spread}` : "");
    to.many.classList.toggle("unfolded", spread > 0);
    const [service, name] = labelsOf(model, span);
    to.name.title = spans.labels(span).join(" ");
    write(to.service, service);
    write(to.label, name);
    to.label.classList.toggle("bad", isError);
    const code = model.codeOf?.(span) ?? "";
    write(to.error, isError ? code || "!" : "");
    to.error.classList.toggle("coded", code !== "");
    to.error.setAttribute("aria-label", `error ${code}`.trim());
    const hidden = tree && members === 1 && hasChildren && !isOpen ? tree.after[span] - span - 1 : 0;
    write(to.more, hidden > 0 ? `+${count(hidden)}` : "");
    to.more.classList.toggle("bad", !!tree && hidden > 0 && tree.errors[span] > (isError ? 1 : 0));
    const [from, end] = this.extent(span, members);
    write(to.time, duration(end - from));
    to.time.classList.toggle("bad", isError);
    const behind = this.x(end, width) + 6;
    to.time.style.left = `${Math.min(behind, width - this.barRight + 6)}px`;
    const notes = model.notesOf?.(span) ?? [];
    to.notes.hidden = notes.length === 0;
    to.notes.style.width = this.barLeft === LEFT ? "" : `${this.barRight - LABEL}px`;
    if (to.notes.firstChild || notes.length > 0) to.notes.replaceChildren(...notes.map(noteElement));
  }

  /** Start and end of a span, or of alike siblings together. */
  private extent(span: number, members: number): [number, number] {
    const { spans, tree } = this.model as Model;
    let [from, to] = [spans.start[span], spans.end(span)];
    if (members > 1 && tree) {
      for (let at = span; at < tree.alikeAfter[span]; at = tree.after[at]) to = Math.max(to, spans.end(at));
    }
    from = Math.min(from, to);
    return [from, to];
  }

  private paintRow(context: CanvasRenderingContext2D, model: Model, span: number, top: number, width: number) {
    const { spans, tree, rows, colourOf, events } = model;
    const palette = colours();
    const box = (from: number, to: number, y: number, height: number, least: number) => {
      if (to < this.from || from > this.to) return;
      const left = this.x(from, width);
      context.fillRect(left, top + y, Math.max(least, this.x(to, width) - left), height);
    };
    if (span === this.selected) {
      context.fillStyle = palette.accentSoft;
      context.fillRect(0, top, width, this.size.row);
    }
    if (tree) this.paintGuides(context, tree, span, top);
    const service = colourOf(spans.service[span]);
    const colour = spans.status[span] === ERROR ? palette.error : resolve(service);
    const members = rows?.members(span) ?? 1;
    const [from, to] = this.extent(span, members);
    context.fillStyle = colour;
    context.globalAlpha = palette.tint;
    box(from, to, this.size.bar, BAR.height, 1);
    context.globalAlpha = 1;
    if (!tree) return;
    if (members > 1) {
      const next = tree.alikeAfter[span];
      let drawnTo = -1;
      for (let at = span; at < next; at = tree.after[at]) {
        const [left, right] = [this.x(spans.start[at], width), this.x(spans.end(at), width)];
        // A hundred thousand ticks are some hundred pixels.
        if (right < drawnTo + 0.5) continue;
        context.fillStyle = colour;
        box(spans.start[at], spans.end(at), this.size.bar, BAR.height, 0.7);
        if (tree.path[at] > 0) {
          context.fillStyle = palette.path;
          box(tree.pathFrom[at], tree.pathTo[at], this.size.bar + BAR.path, BAR.pathHeight, 0.7);
        }
        drawnTo = Math.max(left + 0.7, right);
      }
      return;
    }
    const own = (child: number): [number, number] => [spans.start[child], spans.end(child)];
    this.pieces(`s${span}`, width, (draw) => alone(tree, span, [from, to], own, draw)).forEach(([start, end]) => {
      box(start, end, this.size.bar, BAR.height, 0.8);
    });
    if (spans.path[span] > 0) {
      context.fillStyle = palette.path;
      const part = (child: number): [number, number] => [tree.pathFrom[child], tree.pathTo[child]];
      const whole: [number, number] = [tree.pathFrom[span], tree.pathTo[span]];
      this.pieces(`p${span}`, width, (draw) => alone(tree, span, whole, part, draw)).forEach(([start, end]) => {
        box(start, end, this.size.bar + BAR.path, BAR.pathHeight, 1);
      });
    }
    this.paintEvents(context, events?.get(span) ?? [], top, width);
  }

  /** A pin for each event, as far as they do not lie on each other. */
  private paintEvents(context: CanvasRenderingContext2D, times: number[], top: number, width: number) {
    context.fillStyle = colours().path;
    let last = Number.NEGATIVE_INFINITY;
    for (const time of times) {
      const x = this.x(time, width);
      if (time < this.from || time > this.to || Math.abs(x - last) < 2) continue;
      last = x;
      context.fillRect(x - 0.5, top + this.size.bar - 1, 1, BAR.height + 1);
      context.beginPath();
      context.arc(x, top + this.size.bar - 1, 2, 0, 2 * Math.PI);
      context.fill();
    }
  }

  private known = new Map<string, [number, number][]>();
  private knownFor = "";

  /** Parts of a bar, joined where less than half a pixel is between them; kept while one scrolls. */
  private pieces(
    key: string,
    width: number,
    each: (draw: (from: number, to: number) => void) => void,
  ): [number, number][] {
    const view = `${this.from} ${this.to} ${width - this.barLeft - this.barRight}`;
    if (view !== this.knownFor || this.known.size > 2000) {
      this.known.clear();
      this.knownFor = view;
    }
    let found = this.known.get(key);
    if (!found) {
      const pieces: [number, number][] = [];
      const gap = (0.5 * (this.to - this.from)) / Math.max(1, width - this.barLeft - this.barRight);
      each((from, to) => {
        const last = pieces[pieces.length - 1];
        if (last && from - last[1] < gap && to - from < gap) last[1] = to;
        else pieces.push([from, to]);
      });
      found = pieces;
      this.known.set(key, found);
    }
    return found;
  }

  private paintGuides(context: CanvasRenderingContext2D, tree: Tree, span: number, top: number) {
    const { spans } = this.model as Model;
    context.fillStyle = colours().line;
    for (let at = span, isOwn = true; tree.parent[at] !== at; at = tree.parent[at], isOwn = false) {
      const depth = spans.depth[at];
      if (depth > INDENTS) continue;
      const x = LEFT + indent(depth) - INDENT + 4;
      const hasNext = tree.after[this.lastOf(at)] < tree.after[tree.parent[at]];
      if (hasNext) context.fillRect(x, top, 1, this.size.row);
      if (!isOwn) continue;
      if (!hasNext) context.fillRect(x, top, 1, this.size.name / 2);
      context.fillRect(x, top + this.size.name / 2 - 0.5, INDENT - 6, 1);
    }
  }

  /** Returns the last of the similar siblings that share the row of a span, or the span itself. */
  private lastOf(span: number): number {
    const { tree, rows } = this.model as Required<Model>;
    if (rows.members(span) === 1) return span;
    let last = span;
    while (tree.after[last] < tree.alikeAfter[span]) last = tree.after[last];
    return last;
  }

  private elements(at: number): RowElements {
    let found = this.pool[at];
    if (!found) {
      found = rowElements();
      found.row.id = `row${at}`;
      this.layer.append(found.row);
      this.pool[at] = found;
    }
    return found;
  }

  private spanAt(event: Event): number {
    const row = (event.target as Element).closest<HTMLElement>(".row");
    return row ? Number(row.dataset.span) : -1;
  }

  private click(event: MouseEvent) {
    const span = this.spanAt(event);
    const target = event.target as Element;
    // A link leads to another span, and the way back should not depend on this click.
    if (span < 0 || target.closest("a")) return;
    const rows = this.model?.rows;
    if (rows && target.closest(".unfolded")) {
      rows.gather(span);
      this.select(span);
    } else if (rows && target.closest(".dot, .more, .many")) {
      if (rows.hasChildren(span)) rows.toggle(span);
    }
    this.chosen(span);
  }

  private toggleAt(event: MouseEvent) {
    const span = this.spanAt(event);
    const rows = this.model?.rows;
    if (span < 0 || !rows?.hasChildren(span) || (event.target as Element).closest(".dot, .more, .many")) return;
    rows.toggle(span);
    this.chosen(span);
  }
}

/** Pixels of a row, of its name, and above its bar. */
function sizeOf(width: number) {
  return width < NARROW_MAX ? { row: 44, name: 24, bar: 25 } : { row: 25, name: 25, bar: 6 };
}

/** The service and the name in a row. The service is left out if the parent has the same. */
function labelsOf({ spans, tree }: Model, span: number): [string, string] {
  const parent = tree?.parent[span] ?? span;
  const [service, name] = spans.labels(span);
  return [parent !== span && spans.service[parent] === spans.service[span] ? "" : service, name];
}

function rowElements(): RowElements {
  const row = element("div", "row");
  row.setAttribute("role", "row");
  const [name, time, notes] = ["name", "time", "notes"].map((kind) => element("div", kind));
  for (const cell of [name, time, notes]) cell.setAttribute("role", "gridcell");
  const [dot, many, service, label, error, more] = ["dot", "many", "service", "label", "error", "more"].map((kind) =>
    element("span", kind),
  );
  error.setAttribute("role", "img");
  name.append(dot, many, service, label, error, more);
  row.append(name, time, notes);
  return { row, name, dot, many, service, label, error, more, time, notes };
}

function noteElement({ kind, name, figures, title, href }: Note): HTMLElement {
  const note = element(href ? "a" : "span", `note-${kind}`);
  note.title = title;
  if (href) {
    note.setAttribute("href", href);
    // Rows come and go while one scrolls. Keys reach the same link in the panel.
    note.tabIndex = -1;
  }
  const parts = [element("span"), element("span")];
  write(parts[0], name);
  write(parts[1], figures);
  note.append(...parts);
  return note;
}

function indent(depth: number): number {
  return depth <= INDENTS ? depth * INDENT : INDENTS * INDENT + Math.min(20, depth - INDENTS) * 3;
}

function element(tag: string, className = ""): HTMLElement {
  const made = document.createElement(tag);
  if (className) made.className = className;
  return made;
}

/** Elements without a text take no room. */
function write(to: HTMLElement, text: string) {
  // Changing the text that is there costs less than replacing it.
  if (!to.firstChild) to.append(text);
  else if (to.firstChild.nodeValue !== text) to.firstChild.nodeValue = text;
  to.hidden = text === "";
}

/** `var(--s0)` as a canvas needs it. */
function resolve(colour: string): string {
  const number = /--s(\d)/.exec(colour)?.[1];
  return number ? (colours().services[Number(number)] ?? colours().other) : colour;
}
