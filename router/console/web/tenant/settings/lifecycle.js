// Lifecycle rules.

import { count } from "../../lib/format.js";
import { button } from "../../ui/buttons.js";
import { field, input, select } from "../../ui/forms.js";
import { card, row } from "../../ui/layout.js";
import { load, notice } from "../../ui/states.js";
import { changeDialog } from "../editing/change.js";
import { checkbox, dependingOn, entries, exactValue, paragraphs, sideBySide } from "../editing/controls.js";
import { describeFilter, filterOf, prefixField } from "./filter.js";
import { ruleList, ruleTitle } from "./rules.js";
import { edited, isEnabled, readSetting, status } from "./setting.js";
import { describeTransitions, transitionFields } from "./transitions.js";

/** @import { Xml } from "../../lib/xml.js" */
/** @import { Scope, Setting } from "./setting.js" */

const EXPIRATIONS = {
  keep: "Keep",
  days: "Delete after a number of days",
  date: "Delete from a date",
  markers: "Keep, but remove leftover delete markers",
};

/** @param {Scope} scope */
export function lifecycle(scope) {
  const content = load(async (reload) => {
    const setting = await readSetting(scope, "lifecycle");
    if (setting.paused?.includes("1")) return pausedRules(scope.bucket, setting, reload);
    const list = ruleList({
      rules: setting.xml.all("Rule"),
      blank: edited(undefined, { Filter: "", ...status(true) }),
      form: (rule) => ruleForm(scope.bucket, rule),
      describe,
      save: (rules) => setting.save(rules.length > 0 ? { Rule: rules } : null),
      reload,
      none: { icon: "clock", title: "No lifecycle rules", text: "Objects are kept until you delete them." },
    });
    const unknown = "The server did not report whether any rules are paused. Saving a change resumes paused rules.";
    return [setting.text && !setting.paused && notice("warn", unknown), list];
  });
  const description = "Rules delete old data or change its storage class once a day, after midnight UTC.";
  return card({ title: "Lifecycle rules", description }, content);
}

/**
 * Every write resumes all paused rules, so nothing can be edited until the user has decided about them.
 * @param {string} bucket
 * @param {Setting} setting
 * @param {() => unknown} after
 */
function pausedRules(bucket, { xml, paused: digits, save }, after) {
  const rules = xml.all("Rule");
  const paused = rules.filter((_, i) => digits?.[i] === "1");
  /** @param {Xml} rule */
  const entry = (rule) => ({
    title: ruleTitle(rule.text("ID"), paused.includes(rule) ? "Paused" : rule.text("Status")),
    body: describe(rule),
  });
  function disable() {
    const Rule = rules.map((rule) => (paused.includes(rule) ? edited(rule, status(false)) : rule));
    const labels = { title: "Disable paused rules", submit: "Disable", done: "Disabled the rules." };
    changeDialog({ ...labels, apply: () => save({ Rule }), after }, entries(paused.map(entry)));
  }
  function resume() {
    const labels = { title: "Resume paused rules", submit: "Resume", done: "Resumed the rules." };
    const warning = notice("warn", "In their next run, these rules delete everything that is overdue.");
    changeDialog({ ...labels, confirmName: bucket, apply: () => save({}), after }, warning, entries(paused.map(entry)));
  }
  const explanation = paragraphs(
    "Some rules were paused when this account was returned to an earlier state, and do not delete anything.",
    "Disable or resume them before you make other changes.",
  );
  const choices = row(button("Disable paused rules", disable), button("Resume paused rules", resume));
  return [notice("warn", explanation), entries(rules.map(entry)), choices];
}

/** @param {Xml} rule */
function actionsOf(rule) {
  return {
    days: rule.text("Expiration/Days"),
    date: rule.text("Expiration/Date").slice(0, 10),
    markers: rule.text("Expiration/ExpiredObjectDeleteMarker") === "true",
    oldDays: rule.text("NoncurrentVersionExpiration/NoncurrentDays"),
    oldKept: rule.text("NoncurrentVersionExpiration/NewerNoncurrentVersions"),
    uploadDays: rule.text("AbortIncompleteMultipartUpload/DaysAfterInitiation"),
  };
}

/** @param {Xml} rule */
function describe(rule) {
  const { days, date, markers, oldDays, oldKept, uploadDays } = actionsOf(rule);
  /** @param {string} value */
  const period = (value) => count(Number(value), "day");
  const exception = oldKept && `, except the newest ${oldKept} of each object`;
  return paragraphs(
    `Applies to ${describeFilter(rule)}.`,
    ...describeTransitions(rule),
    days && `Deletes objects ${period(days)} after they were written.`,
    date && `Deletes objects of any age, every day from ${date} (UTC).`,
    markers && "Removes delete markers that have no versions left.",
    oldDays && `Permanently deletes old versions ${period(oldDays)} after they were replaced${exception}.`,
    uploadDays && `Cancels uploads that are incomplete after ${period(uploadDays)}.`,
  );
}

/** @param {Xml} rule */
function expirationField(rule) {
  const current = actionsOf(rule);
  const initial = current.days ? "days" : current.date ? "date" : current.markers ? "markers" : "keep";
  const kind = select(Object.entries(EXPIRATIONS), initial);
  const days = input({ type: "number", min: 1, required: true, value: current.days });
  const date = input({ type: "date", required: true, value: current.date });
  const detail = dependingOn(kind, { days: field("Days after writing", days), date: field("Date (UTC)", date) });
  const value = () =>
    ({
      keep: initial === "keep" ? rule.find("Expiration") : undefined,
      days: { Days: days.value },
      date: { Date: date.value && `${date.value}T00:00:00Z` },
      markers: { ExpiredObjectDeleteMarker: true },
    })[kind.value];
  return { element: sideBySide(field("Current objects", kind), detail), value };
}

/**
 * @param {string} bucket
 * @param {Xml} rule
 * @returns {import("./rules.js").RuleForm}
 */
function ruleForm(bucket, rule) {
  const current = actionsOf(rule);
  const name = input({ required: true, value: rule.text("ID") });
  const prefix = prefixField(rule);
  const expiration = expirationField(rule);
  const transitions = transitionFields(rule);
  const oldDays = input({ type: "number", min: 1, placeholder: "Never", value: current.oldDays });
  const oldKept = input({ type: "number", min: 1, max: 100, placeholder: "None", value: current.oldKept });
  const uploadDays = input({ type: "number", min: 1, placeholder: "Never", value: current.uploadDays });
  const enabled = checkbox(isEnabled(rule));
  function value() {
    const noncurrent = { NoncurrentDays: oldDays.value, NewerNoncurrentVersions: oldKept.value || undefined };
    return edited(rule, {
      ID: exactValue(name),
      ...status(enabled.checked),
      ...prefix.changes(),
      ...transitions.changes(),
      Expiration: expiration.value(),
      NoncurrentVersionExpiration: oldDays.value ? noncurrent : undefined,
      AbortIncompleteMultipartUpload: uploadDays.value ? { DaysAfterInitiation: uploadDays.value } : undefined,
    });
  }
  const fields = [
    sideBySide(field("Rule name", name), prefix.element),
    expiration.element,
    sideBySide(
      field("Days to delete old versions", oldDays),
      field("Old versions to always keep", oldKept),
      field("Days to cancel uploads", uploadDays),
    ),
    ...transitions.rows,
    field("Enabled", enabled),
  ];
  function missing() {
    if (oldKept.value && !oldDays.value) return "Enter after how many days the other old versions are deleted.";
    const deletes = expiration.value() || oldDays.value || uploadDays.value;
    return !deletes && transitions.isEmpty() && "Choose what the rule deletes or moves.";
  }
  const warning = "This rule deletes objects or old versions in the whole bucket, including those that exist already.";
  return { fields, value, missing, risk: () => expiresWholeBucket(value()) && { name: bucket, warning } };
}

/**
 * Size limits are ignored, because they can match every object.
 * @param {Xml} rule
 */
function expiresWholeBucket(rule) {
  const { days, date, oldDays } = actionsOf(rule);
  const filter = filterOf(rule);
  return isEnabled(rule) && Boolean(days || date || oldDays) && !filter.text("Prefix") && !filter.find("Tag");
}
