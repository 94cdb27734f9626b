// A field for a date and time in the browser's time zone.

import { input } from "../../ui/forms.js";

export const TIME_ZONE = new Intl.DateTimeFormat().resolvedOptions().timeZone;

/** @param {number} initial */
export function timeInput(initial) {
  const element = input({ type: "datetime-local", step: 1, max: "9999-01-01T00:00", required: true });
  let shown = { time: initial, text: "" };
  /** @param {number} time */
  function setTime(time) {
    element.value = new Date(time - new Date(time).getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
    shown = { time, text: element.value };
  }
  // The text has no milliseconds and is ambiguous when the clocks go back, so it is parsed only after an edit.
  const getTime = () => (element.value === shown.text ? shown.time : new Date(element.value).getTime());
  setTime(initial);
  return Object.assign(element, { setTime, getTime });
}
