// How the waterfall shares its width among names, bars and notes.

import type { Note } from "./notes.ts";
import type { Spans } from "./spans.ts";

const NAMES_MIN = 300;
/** Names and notes leave at least this share of the width to the bars. */
const BARS_SHARE = 0.36;
const NOTES_SHARE = 0.28;
/** Pixels around the texts of a row: the dot, the gaps, and a count such as `12 ×` or `+340`. */
const AROUND_NAME = 70;
const AROUND_NOTE = 22;

/** Remembers the widest name and notes. The columns only grow, so that the bars move as seldom as possible. */
export class Widths {
  private names = 0;
  private notes = 0;
  private readonly known = new Map<string, number>();
  private readonly context = document.createElement("canvas").getContext("2d");
  private readonly family = getComputedStyle(document.body).fontFamily;

  /** Makes room for a row. `service` and `code` are empty if the row does not show them. */
  add(indent: number, [service, name]: ReturnType<Spans["labels"]>, code: string, notes: Note[]) {
    const texts = this.of("580 13px", service) + this.of("13px", name) + this.of("700 10px", code);
    this.names = Math.max(this.names, indent + texts + AROUND_NAME);
    const noted = notes.reduce((sum, note) => sum + this.of("11.5px", note.name + note.figures) + AROUND_NOTE, 0);
    this.notes = Math.max(this.notes, noted);
  }

  /** Returns the pixels for names and for notes in a waterfall of this width. */
  within(width: number): [number, number] {
    const notes = Math.min(this.notes, width * NOTES_SHARE);
    const names = Math.min(Math.max(NAMES_MIN, this.names), width * (1 - BARS_SHARE) - notes);
    return [Math.ceil(names), Math.ceil(notes)];
  }

  private of(font: string, text: string): number {
    if (text === "" || !this.context) return 0;
    let width = this.known.get(font + text);
    if (width === undefined) {
      this.context.font = `${font} ${this.family}`;
      width = this.context.measureText(text).width;
      this.known.set(font + text, width);
    }
    return width;
  }
}
