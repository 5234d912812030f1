// The one way in which a component loads data, and in which it tells the reader how current and complete that data is.

import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { problemText, Refused } from "../ask/api.ts";

/**
 * - `loading`: there is no data yet.
 * - `partial`: `data` is the first part of the answer.
 * - `outdated`: `data` answers earlier inputs, or with a `problem`, it could not be refreshed.
 * - `failed` and `cancelled`: `data` is the part that had arrived, if any. It never answers earlier inputs.
 */
export type LoadState = "loading" | "partial" | "done" | "outdated" | "failed" | "cancelled";

interface Progress<T> {
  state: LoadState;
  data?: T;
  problem?: string;
}

export interface Load<T> extends Progress<T> {
  /** True while the reader waits for an answer. */
  isRunning: boolean;
  cancel: () => void;
  retry: () => void;
}

/**
 * Runs `load` whenever `inputs` change, and cancels the run before. `load` returns undefined while an input is missing.
 * It may pass the first parts of its answer to `show`. Views memoise what they get, so each part must be a new value.
 *
 * `refreshMs` returns the pause after which an answer is loaded again, without any sign of it, or 0 for never.
 */
export function useLoad<T>(
  load: (signal: AbortSignal, show: (part: T) => void, isRefresh: boolean) => Promise<T> | undefined,
  inputs: unknown[],
  refreshMs?: (data?: T) => number,
): Load<T> {
  const [attempt, setAttempt] = useState(0);
  const stop = useMemo(() => new AbortController(), [...inputs, attempt]);
  const [latest, setLatest] = useState<Progress<T> & { stop?: AbortController }>({ state: "loading" });
  const cancel = useRef(() => {});
  // Ask before the browser draws, so that the server works meanwhile.
  useLayoutEffect(() => {
    const { signal } = stop;
    let own: Progress<T> = { state: "loading" };
    let timer: ReturnType<typeof setTimeout>;
    const report = (progress: Progress<T>) => {
      if (signal.aborted) return;
      own = progress;
      setLatest({ ...progress, stop });
    };
    const refreshLater = () => {
      const pause = signal.aborted ? 0 : refreshMs?.(own.data);
      if (pause) timer = setTimeout(() => (document.hidden ? refreshLater() : run()), pause);
    };
    const run = () => {
      const isRefresh = own.state === "done" || own.state === "outdated";
      let isOver = false;
      const asked = load(signal, (data) => isOver || isRefresh || report({ state: "partial", data }), isRefresh);
      if (!asked) return report({ state: "loading" });
      asked.then(
        (data) => {
          isOver = true;
          report({ state: "done", data });
          refreshLater();
        },
        (error) => {
          isOver = true;
          report({ state: isRefresh ? "outdated" : "failed", data: own.data, problem: problemText(error) });
          if (!(error instanceof Refused && error.isFinal)) refreshLater();
        },
      );
    };
    cancel.current = () => {
      report({ state: "cancelled", data: own.data });
      stop.abort();
    };
    run();
    return () => {
      clearTimeout(timer);
      stop.abort();
    };
  }, [stop]);
  const isCurrent = latest.stop === stop;
  const hasOld = latest.data !== undefined;
  const { state, data, problem }: Progress<T> = isCurrent
    ? latest
    : { state: hasOld ? "outdated" : "loading", data: latest.data };
  return {
    state,
    data,
    problem,
    isRunning: !isCurrent || state === "loading" || state === "partial",
    cancel: () => cancel.current(),
    retry: () => setAttempt((attempt) => attempt + 1),
  };
}

/** The attributes of the element that shows the data of a load. Outdated data is dimmed. */
export function marked({ state, isRunning }: Load<unknown>, classes = "") {
  return { class: state === "outdated" && isRunning ? `${classes} busy` : classes, "aria-busy": isRunning };
}

/** Says why there is no data, or why it is incomplete or old. */
export function LoadStatus({ load, text = "Loading…" }: { load: Load<unknown>; text?: string }) {
  const { state, data, problem, retry } = load;
  if (state === "loading") return <p class="notice quiet">{text}</p>;
  if (!problem && state !== "cancelled") return null;
  const rest = state === "outdated" ? "What follows is outdated." : data !== undefined && "What follows is incomplete.";
  return (
    <p class={`notice load${problem ? " bad" : ""}`} role={problem ? "alert" : "status"}>
      <span>{problem ?? "Cancelled."}</span> {rest && <b>{rest} </b>}
      <button class="link" type="button" onClick={retry}>
        Try again
      </button>
    </p>
  );
}
