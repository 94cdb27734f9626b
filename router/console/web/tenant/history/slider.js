// Chooses a time within the undo log, with a slider or by typing it.

import { fill, h } from "../../lib/dom.js";
import { dateTime, relativeTime } from "../../lib/format.js";
import { field } from "../../ui/forms.js";
import { card } from "../../ui/layout.js";
import { TIME_ZONE, timeInput } from "../objects/time-input.js";

/** @import { Period } from "./undo-log.js" */

const [SECOND, MINUTE, HOUR, DAY] = [1000, 60_000, 3_600_000, 86_400_000];
/** The steps grow with the age, because most mistakes are noticed soon. */
const SCALE = [
  { below: MINUTE, step: 5 * SECOND },
  { below: 30 * MINUTE, step: MINUTE },
  { below: 2 * HOUR, step: 5 * MINUTE },
  { below: 12 * HOUR, step: 30 * MINUTE },
  { below: 2 * DAY, step: HOUR },
  { below: 14 * DAY, step: 6 * HOUR },
];
/** The start of a full log moves with the clock, so its very first moment cannot be read. */
const EXPIRY_MARGIN = 15 * MINUTE;

/**
 * The times that the slider can select, oldest first.
 * @param {Period} period
 */
export function sliderStops({ days, earliest, latest }) {
  const oldest = Math.max(earliest, latest - days * DAY + EXPIRY_MARGIN);
  const stops = [];
  for (let age = 0; latest - age > oldest; age += SCALE.find(({ below }) => age < below)?.step ?? DAY) {
    stops.push(latest - age);
  }
  return [oldest, ...stops.reverse()];
}

/**
 * @param {Period} period
 * @param {number} initial
 * @param {(at: number) => void} onChange
 */
export function timeSlider(period, initial, onChange) {
  const stops = sliderStops(period);
  const slider = h("input", { type: "range", max: stops.length - 1, "aria-label": "Point in time" });
  const exact = timeInput(initial);
  const caption = h("div", { class: "chosen-time" });
  /** @param {number} at */
  function show(at) {
    const distances = stops.map((stop) => Math.abs(stop - at));
    slider.valueAsNumber = distances.indexOf(Math.min(...distances));
    slider.ariaValueText = `${dateTime(at)}, ${relativeTime(at)}`;
    exact.setTime(at);
    const hint = at === period.latest ? "Move the slider to see this folder at an earlier time." : relativeTime(at);
    fill(caption, h("strong", {}, dateTime(at)), h("p", { class: "muted sentence" }, hint));
  }
  /** @param {number} at */
  function choose(at) {
    show(at);
    onChange(at);
  }
  /** @param {Event} event */
  function onsubmit(event) {
    event.preventDefault();
    choose(exact.getTime());
  }
  slider.addEventListener("input", () => choose(stops[slider.valueAsNumber]));
  show(initial);

  const go = h("button", { class: "button" }, "Show");
  const exactForm = h("form", { class: "row exact-time", onsubmit }, field(`Exact time (${TIME_ZONE})`, exact), go);
  const marks = stops.length > 20 ? [0, 0.25, 0.5, 0.75] : [0];
  const labels = [...marks.map((mark) => relativeTime(stops[Math.round(mark * (stops.length - 1))])), "now"];
  const scale = h("div", { "aria-hidden": true }, ...labels.map((label) => h("small", {}, label)));
  return card({}, h("div", { class: "heading" }, caption, exactForm), h("div", { class: "timeline" }, slider, scale));
}
