// Formats numbers and times. Null means not measured, and is shown as a dash, never as zero.

const NONE = "–";

/** @typedef {number | null | undefined} Figure */

/** @param {Figure} value */
export const isMissing = (value) => value === null || value === undefined || Number.isNaN(value);

/** @param {Figure} value */
export const count = (value) => (isMissing(value) ? NONE : Math.round(Number(value)).toLocaleString("en"));

/** Formats a rate per second, with a decimal place for small values.
 * @param {Figure} value
 */
export function rate(value) {
  if (isMissing(value)) return NONE;
  const number = Number(value);
  return number !== 0 && number < 10 ? number.toFixed(1) : count(number);
}

/** Formats a value with three digits and a unit.
 * @param {number} value
 * @param {number} step
 * @param {string[]} units
 */
function scaled(value, step, units) {
  let at = 0;
  let number = value;
  while (number >= step * 0.9995 && at < units.length - 1) {
    number /= step;
    at += 1;
  }
  const digits = at === 0 || number >= 99.95 ? 0 : number >= 9.995 ? 1 : 2;
  return `${number.toFixed(digits)} ${units[at]}`;
}

/** @param {Figure} value */
export const size = (value) => (isMissing(value) ? NONE : scaled(Number(value), 1024, ["B", "KiB", "MiB", "GiB", "TiB", "PiB"]));

/** Formats a short duration given in microseconds.
 * @param {Figure} value
 */
export const micros = (value) => (isMissing(value) ? NONE : scaled(Number(value), 1000, ["µs", "ms", "s"]));

/** @param {Figure} part of 1 */
export const percentage = (part) => (isMissing(part) ? NONE : `${Math.round(Number(part) * 100)} %`);

const UNITS = /** @type {[string, number][]} */ ([["d", 86_400], ["h", 3600], ["min", 60], ["s", 1]]);

/** Formats a long duration with its two largest units.
 * @param {Figure} seconds
 */
export function duration(seconds) {
  if (isMissing(seconds)) return NONE;
  const all = Math.max(0, Math.floor(Number(seconds)));
  const at = Math.max(0, UNITS.findIndex(([unit, length]) => all >= length || unit === "s"));
  const [unit, length] = UNITS[at] ?? ["s", 1];
  const [lower, part] = UNITS[at + 1] ?? ["", 1];
  const rest = Math.floor((all % length) / part);
  return `${Math.floor(all / length)} ${unit}${rest > 0 && lower ? ` ${rest} ${lower}` : ""}`;
}

const CLOCK = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const DAY = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

/** Formats a time of day, with the date unless it is today.
 * @param {number} ms
 */
export function time(ms) {
  const date = new Date(ms);
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? CLOCK.format(date) : `${DAY.format(date)} ${CLOCK.format(date)}`;
}

/** Formats a key's remaining time to live.
 * @param {Figure} ms
 */
export const expiry = (ms) => (isMissing(ms) ? "never" : `in ${duration(Math.ceil(Number(ms) / 1000))}`);
