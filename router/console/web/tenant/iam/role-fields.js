// The description and session duration of a role.

import { count } from "../../lib/format.js";
import { field, input, select } from "../../ui/forms.js";
import { exactValue, sideBySide } from "../editing/controls.js";

const HOUR = 3600;

/** @param {number} seconds */
export function sessionLength(seconds) {
  return seconds % HOUR ? count(seconds / 60, "minute") : count(seconds / HOUR, "hour");
}

/** @param {import("../../lib/xml.js").Xml} [role] */
export function roleFields(role) {
  const description = input({ value: role?.text("Description") });
  const current = Number(role?.text("MaxSessionDuration") ?? HOUR);
  const lengths = new Set([...[1, 2, 4, 8, 12].map((hours) => hours * HOUR), current]);
  const choices = Object.fromEntries([...lengths].map((seconds) => [seconds, sessionLength(seconds)]));
  const length = select(Object.entries(choices), String(current));
  return {
    element: sideBySide(field("Description (optional)", description), field("Maximum session", length)),
    params: () => ({ Description: exactValue(description), MaxSessionDuration: length.value }),
  };
}
