// Which spans are rows: those whose parents are open, and of alike siblings the first.

import type { Spans } from "./spans.ts";
import type { Tree } from "./tree.ts";

/** With no more rows than this a trace opens as a whole. */
const WHOLE_ROWS_MAX = 60;
/** A large trace opens so far that this share of its critical path is in sight. */
const PATH_SHARE = 0.9;
/** Spans with less than this share of the critical path below them stay closed. */
const LEAST_SHARE = 0.02;
/** Spans with errors to which the way is open from the start. */
const ERRORS_MAX = 12;

export class Rows {
  /** The span of each row. */
  spans = new Uint32Array(0);
  length = 0;
  /** 1 for spans whose children are shown. */
  private open: Uint8Array;
  /** 1 for the first of alike siblings that are shown one by one. */
  private spread: Uint8Array;
  /** Rows that the reader opened (true) or closed. */
  private readonly toggled = new Map<number, boolean>();
  /** Whether alike siblings are one row at all. */
  private folds = true;

  constructor(
    private readonly all: Spans,
    private readonly tree: Tree,
  ) {
    this.open = new Uint8Array(all.length).fill(1);
    this.spread = new Uint8Array(all.length);
    this.list();
    if (this.length > WHOLE_ROWS_MAX) this.openWhatMatters();
  }

  /** How many alike spans the row of `span` stands for; 1 if it is a single one. */
  members(span: number): number {
    return this.folds && !this.spread[span] && this.tree.alike[span] > 0 ? this.tree.alike[span] : 1;
  }

  isOpen(span: number): boolean {
    return this.open[span] === 1 && this.members(span) === 1;
  }

  /** The span after the last one that the row of `span` stands for, including those that it hides. */
  endOf(span: number): number {
    if (this.members(span) > 1) return this.tree.alikeAfter[span];
    return this.open[span] ? span + 1 : this.tree.after[span];
  }

  hasChildren(span: number): boolean {
    return this.tree.after[span] > span + 1 || this.members(span) > 1;
  }

  /** Opens or closes a row. The row of alike siblings opens to all of them. */
  toggle(span: number, open = !this.isOpen(span)) {
    this.toggled.set(span, open);
    if (open && this.members(span) > 1) this.spread[span] = 1;
    else this.open[span] = open ? 1 : 0;
    this.list();
  }

  /** Alike siblings become one row again. */
  gather(span: number) {
    this.toggled.delete(span);
    this.spread[span] = 0;
    this.list();
  }

  /**
   * Returns the rows that the reader opened and closed, in the form of the address: ids of spans, with `-` before the
   * closed ones.
   */
  get changes(): string {
    return [...this.toggled].map(([span, open]) => (open ? "" : "-") + this.all.spanId(span)).join(",");
  }

  /** Opens and closes what {@link changes} said. */
  repeat(changes: string) {
    for (const change of changes.split(",").filter(Boolean)) {
      const span = this.all.find(change.replace("-", ""));
      if (span >= 0) this.toggle(span, !change.startsWith("-"));
    }
  }

  get isFolding(): boolean {
    return this.folds;
  }

  /** Alike siblings everywhere: one row, or all of them. */
  setFolding(folds: boolean) {
    this.folds = folds;
    if (folds) this.spread.fill(0);
    this.list();
  }

  /** The row of `span`, or of what it is folded into. */
  rowOf(span: number): number {
    let [low, high] = [0, this.length - 1];
    while (low < high) {
      const middle = (low + high + 1) >> 1;
      if (this.spans[middle] <= span) low = middle;
      else high = middle - 1;
    }
    return low;
  }

  /**
   * Opens everything above `span`. Then it is a row, or with `isAlone` false perhaps one of alike
   * siblings that are a row.
   */
  reveal(span: number, isAlone: boolean) {
    let isChanged = false;
    const way: number[] = [];
    for (let at = span; ; at = this.tree.parent[at]) {
      way.push(at);
      if (this.tree.parent[at] === at) break;
    }
    for (const at of way) {
      if (at !== span && !this.open[at]) {
        this.open[at] = 1;
        isChanged = true;
      }
    }
    if (isChanged) this.list();
    // The first span of a folded group has a row, but that stands for all of them. Open groups from the top.
    for (const at of way.reverse()) {
      const row = this.spans[this.rowOf(at)];
      if (this.members(row) > 1 && (isAlone || (row !== at && at !== span))) {
        this.spread[row] = 1;
        this.list();
      }
    }
  }

  private list() {
    const { all } = this;
    if (this.spans.length === 0) this.spans = new Uint32Array(all.length);
    let [span, row] = [0, 0];
    while (span < all.length) {
      this.spans[row++] = span;
      span = this.endOf(span);
    }
    this.length = row;
  }

  /** Closes all but the ways to errors and to most of the critical path. */
  private openWhatMatters() {
    const { tree, all } = this;
    this.open.fill(0);
    const openWay = (span: number) => {
      for (let at = tree.parent[span]; !this.open[at]; at = tree.parent[at]) this.open[at] = 1;
    };
    const errors: number[] = [];
    for (let span = 0; span < all.length && errors.length < ERRORS_MAX; span++) {
      if (all.status[span] === 2) errors.push(span);
    }
    errors.forEach(openWay);
    // Down the path from the roots, the heaviest first, until enough of it is in sight.
    let hidden = tree.pathNanos;
    const ahead: number[] = [];
    const weight = (span: number) => tree.path[span] - all.path[span];
    const see = (span: number) => {
      hidden -= all.path[span];
      if (weight(span) > 0) ahead.push(span);
    };
    for (let root = 0; root < all.length; root = tree.after[root]) see(root);
    for (let steps = 0; steps < WHOLE_ROWS_MAX && ahead.length > 0; steps++) {
      if (hidden <= tree.pathNanos * (1 - PATH_SHARE)) break;
      let heaviest = 0;
      for (let i = 1; i < ahead.length; i++) if (weight(ahead[i]) > weight(ahead[heaviest])) heaviest = i;
      if (weight(ahead[heaviest]) < tree.pathNanos * LEAST_SHARE) break;
      const [span] = ahead.splice(heaviest, 1);
      this.open[span] = 1;
      for (let child = span + 1; child < tree.after[span]; child = tree.after[child]) {
        const members = tree.alike[child];
        if (members > 0) {
          // One row for all of them; what is below them is not opened.
          for (let member = child; member < tree.alikeAfter[child]; member = tree.after[member])
            hidden -= tree.path[member];
          child = lastMember(tree, child);
        } else {
          see(child);
        }
      }
    }
    this.list();
  }
}

function lastMember(tree: Tree, first: number): number {
  let last = first;
  while (tree.after[last] < tree.alikeAfter[first]) last = tree.after[last];
  return last;
}
