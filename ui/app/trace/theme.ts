// Colours of the style sheet for what is drawn on a canvas.

import { remembered } from "../memory.ts";

export interface Colours {
  services: string[];
  other: string;
  error: string;
  path: string;
  line: string;
  hair: string;
  accent: string;
  accentSoft: string;
  card: string;
  /** Of texts that say little, and of marks that are not chosen. */
  quiet: string;
  rest: string;
  /** Opacity of the time in which a span waits. */
  tint: number;
}

let known: Colours | undefined;
const dark = matchMedia("(prefers-color-scheme: dark)");
const forced = matchMedia("(forced-colors: active)");
for (const query of [dark, forced]) {
  query.addEventListener("change", () => {
    known = undefined;
    dispatchEvent(new Event("colours"));
  });
}

export function applyTheme() {
  const theme = remembered("theme");
  if (theme) document.documentElement.dataset.theme = theme;
  else delete document.documentElement.dataset.theme;
}

/** Forgets the colours, after the reader chose another theme. */
export function coloursChanged() {
  known = undefined;
  dispatchEvent(new Event("colours"));
}

export function colours(): Colours {
  if (known) return known;
  const style = getComputedStyle(document.documentElement);
  const of = (name: string) => style.getPropertyValue(`--${name}`).trim();
  known = {
    services: [0, 1, 2, 3, 4, 5, 6].map((number) => of(`s${number}`)),
    other: of("s7"),
    error: of("error"),
    path: of("path"),
    line: of("line"),
    hair: of("hair"),
    accent: of("accent"),
    accentSoft: of("accent2"),
    card: of("card"),
    quiet: of("ink3"),
    rest: of("rest"),
    tint: Number(of("tint")),
  };
  return known;
}

/** A canvas with the size of its element in device pixels, cleared. */
export function canvasOf(canvas: HTMLCanvasElement, width: number, height: number): CanvasRenderingContext2D | null {
  const scale = devicePixelRatio || 1;
  const [wide, high] = [Math.round(width * scale), Math.round(height * scale)];
  if (canvas.width !== wide || canvas.height !== high) {
    canvas.width = wide;
    canvas.height = high;
    canvas.style.width = `${width}px`;
    canvas.style.height = `${height}px`;
  }
  const context = canvas.getContext("2d");
  context?.setTransform(scale, 0, 0, scale, 0, 0);
  context?.clearRect(0, 0, width, height);
  return context;
}
