// Versioning and object lock.

import { count } from "../../lib/format.js";
import { button } from "../../ui/buttons.js";
import { field, input, select } from "../../ui/forms.js";
import { badge, card, facts, row } from "../../ui/layout.js";
import { load, notice } from "../../ui/states.js";
import { changeDialog } from "../editing/change.js";
import { dependingOn, paragraphs, sideBySide } from "../editing/controls.js";
import { isEnabled, readSetting } from "./setting.js";

/** @import { Scope, Setting } from "./setting.js" */

const ENABLE = {
  Status: "Enabled",
  title: "Enable versioning",
  done: "Enabled versioning.",
  effect: "Old versions count against your quota until you or a lifecycle rule delete them.",
};
const SUSPEND = {
  Status: "Suspended",
  title: "Suspend versioning",
  done: "Suspended versioning.",
  effect: "Existing versions are kept. Objects written from now on are not kept when they are overwritten or deleted.",
};
/** @type {Record<string, string>} */
const MODES = {
  GOVERNANCE: "Only users who may bypass retention, such as the root user, can delete a version early.",
  COMPLIANCE: "Nobody can delete a version early, not even the root user or an operator.",
};

/** @param {Scope} scope */
export function versioning(scope) {
  const content = load(async (reload) => {
    const { xml, save } = await readSetting(scope, "versioning");
    const { Status, title, done, effect } = isEnabled(xml) ? SUSPEND : ENABLE;
    const apply = () => save({ Status });
    const change = () => changeDialog({ title, submit: title, done, apply, after: reload }, paragraphs(effect));
    const state = badge(xml.text("Status") || "Off", isEnabled(xml) ? "good" : "neutral");
    return [facts({ Status: state }), row(button(title, change))];
  });
  const description = "Keeps the old version when an object is overwritten or deleted.";
  return [card({ title: "Versioning", description }, content), objectLock(scope)];
}

/** @param {Scope} scope */
function objectLock(scope) {
  const content = load(async (reload) => {
    const setting = await readSetting(scope, "object-lock");
    const { mode, unit, length } = retentionOf(setting);
    const period = count(length, unit === "Years" ? "year" : "day");
    const retention = mode ? `${period} in ${mode.toLowerCase()} mode. ${MODES[mode]}` : "None";
    const state = setting.text
      ? facts({ Status: badge("Enabled", "good"), "Default retention": retention })
      : facts({ Status: badge("Off") });
    const title = setting.text ? "Change default retention" : "Enable object lock";
    return [state, row(button(title, () => editLock(setting, { title, confirmName: scope.bucket, after: reload })))];
  });
  const description = "Prevents versions from being deleted during a retention period. Requires versioning.";
  return card({ title: "Object lock", description }, content);
}

/** @param {Setting} setting */
function retentionOf({ xml }) {
  const retention = xml.find("Rule/DefaultRetention");
  const unit = retention?.find("Years") ? "Years" : "Days";
  return { mode: retention?.text("Mode"), unit, length: Number(retention?.text(unit) ?? 1) };
}

/**
 * @param {Setting} setting
 * @param {{title: string, confirmName: string, after: () => unknown}} options
 */
function editLock(setting, options) {
  const current = retentionOf(setting);
  const mode = select(Object.entries({ "": "None", GOVERNANCE: "Governance", COMPLIANCE: "Compliance" }), current.mode);
  const length = input({ type: "number", min: 1, required: true, value: current.length });
  const unit = select(["Days", "Years"], current.unit);
  const period = sideBySide(field("Period", length), field("Unit", unit));
  function apply() {
    const DefaultRetention = { Mode: mode.value, [unit.value]: length.value };
    return setting.save({ ObjectLockEnabled: "Enabled", Rule: mode.value ? { DefaultRetention } : undefined });
  }
  changeDialog(
    { ...options, submit: "Save", done: "Saved the object lock settings.", apply, preview: () => MODES[mode.value] },
    !setting.text && notice("warn", "After you enable object lock, you cannot disable it or suspend versioning."),
    field("Default retention", mode, "Applies to new versions only."),
    dependingOn(mode, { GOVERNANCE: period, COMPLIANCE: period }),
  );
}
