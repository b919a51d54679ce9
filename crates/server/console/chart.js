// A time series chart, with a table of the current (or hovered), median and highest values.
import { duration, size, time } from "./format.js";
import { Tabs } from "./parts.js";
import { link } from "./route.js";
import { html, useEffect, useRef, useState } from "./vendor/htm/standalone.module.js";

/** @typedef {{ name: string, values: (number | null)[] }} Line */

const HEIGHT = 150;
const FONT = "11px system-ui, sans-serif";
/** Line styles, so that colour is not the only distinction. */
const DASHES = [[], [6, 3], [2, 2]];
/** The tick steps of a byte axis: powers of two. */
const BINARY = Array.from({ length: 51 }, (_, power) => 2 ** power);
/** The tick steps of a time axis, in seconds. */
const TIME_STEPS = [5, 15, 30, 60, 120, 300, 600, 900, 1800];
const DARK = matchMedia("(prefers-color-scheme: dark)");

/** The selectable time ranges, in minutes. */
const RANGES = [1, 5, 15, 60];

/** @param {import("./route.js").Params} params */
export const minutesOf = (params) => RANGES.find((minutes) => String(minutes) === params.minutes) ?? 60;

/** @param {{ page: string, params: import("./route.js").Params }} props */
export const TimeRange = ({ page, params }) => html`<${Tabs} label="Time range" tabs=${RANGES.map(
  (minutes) => ({ name: `${minutes} min`, to: link(page, { ...params, minutes: String(minutes) }), isHere: minutes === minutesOf(params) }),
)} />`;

/** @param {string} name */
const color = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

/** Returns the ticks of a logarithmic axis: only powers of ten, to avoid clutter.
 * @param {number} min
 * @param {number} max
 */
function decades(min, max) {
  const first = Math.ceil(Math.log10(min) - 1e-9);
  return Array.from({ length: Math.max(0, Math.floor(Math.log10(max) + 1e-9) - first + 1) }, (_, at) => 10 ** (first + at));
}

/**
 * @param {Line[]} lines
 * @param {(value: number | null) => string} format
 * @param {boolean} isLog
 * @param {number} width
 * @param {(index: number | null) => void} point
 * @returns {uPlot.Options}
 */
function options(lines, format, isLog, width, point) {
  const axis = { stroke: color("--dim"), font: FONT, grid: { stroke: color("--line"), width: 1 }, ticks: { show: false } };
  return {
    width,
    height: HEIGHT,
    legend: { show: false },
    cursor: { sync: { key: "time" }, drag: { x: false, y: false }, points: { size: 5 } },
    hooks: { setCursor: [(plot) => point(plot.cursor.idx ?? null)] },
    scales: { x: { time: true }, y: isLog ? { distr: 3 } : { range: (_, __, max) => [0, Math.max(1, max * 1.1)] } },
    axes: [
      { ...axis, size: 22, space: 70, incrs: TIME_STEPS, values: (_, splits) => splits.map((seconds) => time(seconds * 1000).slice(-8, splits.some((tick) => tick % 60) ? undefined : -3)) },
      { ...axis, size: 64, space: 30, ...(isLog ? { splits: (_, __, min, max) => decades(min, max) } : format === size ? { incrs: BINARY } : {}), values: (_, splits) => splits.map((value) => (value === null ? "" : format(value))) },
    ],
    series: [
      {},
      ...lines.map((_, at) => ({ stroke: color(`--series-${at + 1}`), width: 1.5, dash: DASHES[at], spanGaps: false, points: { size: 4 } })),
    ],
  };
}

/** Returns the current, median and highest value. @param {(number | null)[]} values */
function summary(values) {
  const known = values.filter((value) => value !== null).sort((one, other) => one - other);
  return { last: values.at(-1) ?? null, median: known[known.length >> 1] ?? null, highest: known.at(-1) ?? null };
}

/**
 * @param {{ title: string, note?: string, times: number[], lines: Line[], format: (value: number | null) => string, isLog?: boolean }} props
 */
export function Chart({ title, note, times, lines, format, isLog = false }) {
  const place = useRef(/** @type {HTMLDivElement | null} */ (null));
  const plot = useRef(/** @type {uPlot | null} */ (null));
  const [pointed, point] = useState(/** @type {number | null} */ (null));
  const [isDark, setDark] = useState(DARK.matches);
  const data = /** @type {uPlot.AlignedData} */ ([times, ...lines.map((line) => line.values)]);
  useEffect(() => {
    const changed = () => setDark(DARK.matches);
    DARK.addEventListener("change", changed);
    return () => DARK.removeEventListener("change", changed);
  }, []);
  useEffect(() => {
    const element = place.current;
    if (!element) return;
    const made = new uPlot(options(lines, format, isLog, element.clientWidth, point), data, element);
    plot.current = made;
    const sized = new ResizeObserver(() => made.setSize({ width: element.clientWidth, height: HEIGHT }));
    sized.observe(element);
    return () => {
      sized.disconnect();
      made.destroy();
    };
  }, [isDark, lines.length]);
  useEffect(() => plot.current?.setData(data), [times.at(-1), lines[0]?.values]);
  const at = pointed === null ? undefined : times[pointed];
  return html`<section class="chart">
    <h2>${title} ${note && html`<small>${note}</small>`}</h2>
    <div class="plot" ref=${place} role="img" aria-label=${`${title}, the last ${duration((times.at(-1) ?? 0) - (times[0] ?? 0))}; the table below has the figures`}></div>
    <table>
      <caption class="unseen">${title}</caption>
      <thead><tr><td></td><th scope="col" class="end">${at === undefined ? "now" : time(at * 1000)}</th><th scope="col" class="end">median</th><th scope="col" class="end">highest</th></tr></thead>
      <tbody>${lines.map((line, index) => {
        const { last, median, highest } = summary(line.values);
        return html`<tr key=${line.name}><th scope="row"><span class=${`swatch series-${index + 1}`} aria-hidden="true"></span>${line.name}</th>
          <td class="end">${format(pointed === null ? last : (line.values[pointed] ?? null))}</td><td class="end">${format(median)}</td><td class="end">${format(highest)}</td></tr>`;
      })}</tbody>
    </table>
  </section>`;
}
