// A canvas as wide as the element around it.

import type { RefObject } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { canvasOf } from "../trace/theme.ts";

/** The canvas to put on the page, and its width in pixels. */
export function useCanvas(): { canvas: RefObject<HTMLCanvasElement | null>; width: number } {
  const canvas = useRef<HTMLCanvasElement>(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const host = canvas.current?.parentElement;
    if (!host) return;
    const measure = () => setWidth(host.clientWidth);
    measure();
    const observer = new ResizeObserver(measure);
    observer.observe(host);
    return () => observer.disconnect();
  }, []);
  return { canvas, width };
}

/**
 * Draws after each change of `inputs`, or of anything if there are none, and when the colours change. This happens
 * before the browser shows the page, so that a click never meets an old picture.
 */
export function useDrawing(
  canvas: RefObject<HTMLCanvasElement | null>,
  width: number,
  height: number,
  draw: (context: CanvasRenderingContext2D) => void,
  inputs?: unknown[],
) {
  useLayoutEffect(() => {
    const paint = () => {
      const context = canvas.current && width > 0 ? canvasOf(canvas.current, width, height) : null;
      if (!context) return;
      context.font = textFont(10.5);
      context.textBaseline = "middle";
      draw(context);
    };
    paint();
    addEventListener("colours", paint);
    return () => removeEventListener("colours", paint);
  }, inputs);
}

/** The font of the page in another size. */
export function textFont(pixels: number): string {
  return `${pixels}px ${getComputedStyle(document.body).fontFamily}`;
}

/** Where the pointer is on the element that handles the event. */
export function pointerOn(event: MouseEvent): [number, number] {
  const box = (event.currentTarget as Element).getBoundingClientRect();
  return [event.clientX - box.left, event.clientY - box.top];
}
