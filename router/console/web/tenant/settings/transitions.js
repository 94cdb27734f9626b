// The actions of a lifecycle rule that change the storage class.

import { count } from "../../lib/format.js";
import { field, input, select } from "../../ui/forms.js";
import { dependingOn, sideBySide } from "../editing/controls.js";
import { edited } from "./setting.js";

/** @import { Xml } from "../../lib/xml.js" */

const CLASSES = ["STANDARD_IA", "INTELLIGENT_TIERING", "ONEZONE_IA", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE"];
const KINDS = [
  { element: "Transition", days: "Days", subject: "objects", since: "written" },
  { element: "NoncurrentVersionTransition", days: "NoncurrentDays", subject: "old versions", since: "replaced" },
];

/** @param {Xml} rule */
export function describeTransitions(rule) {
  return KINDS.flatMap(({ element, days, subject, since }) =>
    rule.all(element).map((action) => {
      const date = action.text("Date").slice(0, 10);
      const kept = action.text("NewerNoncurrentVersions");
      const when = date ? `from ${date} (UTC)` : `${count(Number(action.text(days)), "day")} after they were ${since}`;
      const exception = kept && `, except the newest ${kept} of each object`;
      return `Moves ${subject} to ${action.text("StorageClass")} ${when}${exception}.`;
    }),
  );
}

/**
 * Edits the first transition of each kind that counts days. The rule keeps its other transitions.
 * @param {Xml} rule
 */
export function transitionFields(rule) {
  const editors = KINDS.map((kind) => {
    const actions = rule.all(kind.element);
    const first = actions.find((action) => action.find(kind.days));
    const target = select([["", "Do not move"], ...CLASSES], first?.text("StorageClass") ?? "");
    const days = input({ type: "number", min: 0, required: true, value: first?.text(kind.days) ?? "30" });
    const daysField = field(`Days to move ${kind.subject}`, days);
    const detail = dependingOn(target, Object.fromEntries(CLASSES.map((name) => [name, daysField])));
    const value = () => [
      ...(target.value ? [edited(first, { [kind.days]: days.value, StorageClass: target.value })] : []),
      ...actions.filter((action) => action !== first),
    ];
    return { name: kind.element, row: sideBySide(field(`Move ${kind.subject} to class`, target), detail), value };
  });
  return {
    rows: editors.map(({ row }) => row),
    changes: () => Object.fromEntries(editors.map(({ name, value }) => [name, value()])),
    isEmpty: () => editors.every(({ value }) => value().length === 0),
  };
}
