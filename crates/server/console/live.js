// Reactive state: values shared between components, and polled responses.
import { useEffect, useLayoutEffect, useRef, useState } from "./vendor/htm/standalone.module.js";

/** A shared value. Components that use it are rendered again when it changes.
 * @template {object} T
 * @param {T} initial
 */
export function shared(initial) {
  let value = initial;
  /** @type {Set<(next: T) => void>} */
  const watchers = new Set();
  return {
    get: () => value,
    /** @param {Partial<T>} change */
    set(change) {
      value = { ...value, ...change };
      for (const tell of watchers) tell(value);
    },
    use() {
      const [now, tell] = useState(value);
      useEffect(() => {
        watchers.add(tell);
        tell(value);
        return () => {
          watchers.delete(tell);
        };
      }, []);
      return now;
    },
  };
}

/** The event that is dispatched after a login, so that requests that failed without one are retried. */
export const AGAIN = "kvorum-again";

export const refreshAll = () => dispatchEvent(new Event(AGAIN));

/** @template T @typedef {{ data: T | null, error: unknown, at: number, refresh: () => void }} Live */

/** Loads now, whenever `inputs` change, and at the given interval after each response (0: no polling). Pauses while the tab is hidden.
 * @template T
 * @param {() => Promise<T>} load
 * @param {number} seconds
 * @param {unknown[]} inputs
 * @returns {Live<T>}
 */
export function useLive(load, seconds, inputs) {
  const [state, set] = useState(/** @type {{ data: T | null, error: unknown, at: number }} */ ({ data: null, error: null, at: 0 }));
  const refresh = useRef(() => {});
  // `useEffect` would delay the request until the browser has painted the empty page.
  useLayoutEffect(() => {
    let timer = 0;
    let isLoading = false;
    let isOver = false;
    const run = async () => {
      clearTimeout(timer);
      if (isLoading) return;
      isLoading = true;
      try {
        const data = await load();
        if (!isOver) set({ data, error: null, at: Date.now() });
      } catch (error) {
        if (!isOver) set((before) => ({ ...before, error }));
      }
      isLoading = false;
      if (!isOver && seconds > 0 && !document.hidden) timer = setTimeout(run, seconds * 1000);
    };
    const seen = () => {
      if (document.hidden) clearTimeout(timer);
      else if (seconds > 0) run();
    };
    refresh.current = run;
    set({ data: null, error: null, at: 0 });
    run();
    document.addEventListener("visibilitychange", seen);
    addEventListener(AGAIN, run);
    return () => {
      isOver = true;
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", seen);
      removeEventListener(AGAIN, run);
    };
  }, inputs);
  return { ...state, refresh: () => refresh.current() };
}
