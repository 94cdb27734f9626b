// Formats values for people.

import { now } from "./http.js";

const numbers = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const dates = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
const TIME_UNITS = Object.entries({ day: 86_400, hour: 3600, minute: 60 });

/** @param {number} value */
export function number(value) {
  return numbers.format(value);
}

/** @param {number} value */
export function bytes(value) {
  const power = Math.floor(Math.log2(Math.max(value, 1)) / 10);
  return `${number(value / 1024 ** power)} ${BYTE_UNITS[power]}`;
}

/**
 * @param {number} value
 * @param {string} noun
 */
export function count(value, noun, plural = `${noun}s`) {
  return `${number(value)} ${value === 1 ? noun : plural}`;
}

/** @param {number} fraction */
export function percent(fraction) {
  return `${number(fraction * 100)}%`;
}

/** @param {number} seconds */
export function duration(seconds) {
  const [unit, size] = TIME_UNITS.find(([, size]) => seconds >= size) ?? ["second", 1];
  return count(Math.round(seconds / size), unit);
}

/** @param {number | string} time Milliseconds since the epoch, or a date as text. */
export function dateTime(time) {
  return dates.format(new Date(time));
}

/** @param {number | string} time */
export function relativeTime(time) {
  const seconds = (new Date(time).getTime() - now()) / 1000;
  if (Math.abs(seconds) < 5) return "just now";
  return seconds < 0 ? `${duration(-seconds)} ago` : `in ${duration(seconds)}`;
}

/**
 * Joins words into a command line that is safe to paste into a POSIX shell.
 * @param {string[]} words
 */
export function shellCommand(words) {
  return words.map((word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(" ");
}
