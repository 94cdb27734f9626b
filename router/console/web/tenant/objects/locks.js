// The retention and legal hold of an object version.

import { s3, s3Xml } from "../../lib/aws.js";
import { h } from "../../lib/dom.js";
import { lacksObjectLock, unlessAbsent } from "../../lib/errors.js";
import { dateTime, relativeTime } from "../../lib/format.js";
import { now } from "../../lib/http.js";
import { toXml } from "../../lib/xml.js";
import { button } from "../../ui/buttons.js";
import { formDialog } from "../../ui/dialog.js";
import { field, input, select } from "../../ui/forms.js";
import { card } from "../../ui/layout.js";
import { notice, toast } from "../../ui/states.js";
import { nameToType } from "../files/names.js";
import { locate } from "./address.js";
import { loadIfAllowed } from "./optional.js";
import { TIME_ZONE, timeInput } from "./time-input.js";

/** @import { Address } from "./address.js" */
/** @typedef {{mode: string, until: number}} Retention */

const DAY = 86_400_000;
/** @type {Record<string, string>} */
const MODES = { GOVERNANCE: "Governance", COMPLIANCE: "Compliance" };

/**
 * @param {Address} address Includes the version, so that a concurrent upload is not locked by mistake.
 * @param {AbortSignal} signal
 */
export function locksCard(address, signal) {
  /**
   * Resolves to `null` if the bucket does not have object lock.
   * @param {string} setting
   */
  const read = (setting) =>
    s3Xml({ ...locate(address, { [setting]: "" }), signal }).catch((error) => {
      if (lacksObjectLock(error)) return null;
      throw error;
    });
  const retention = loadIfAllowed("retention", async (reload) => {
    const result = await unlessAbsent(read("retention"), "NoSuchObjectLockConfiguration");
    if (result === null) return h("p", { class: "muted" }, "Object lock is not enabled for this bucket.");
    const stored = result && { mode: result.text("Mode"), until: Date.parse(result.text("RetainUntilDate")) };
    const active = stored && stored.until > now() ? stored : undefined;
    const state = stored ? `${active ? `${MODES[stored.mode]} until` : "Ended"} ${dateTime(stored.until)}` : "None";
    const edit = button("Edit retention", () => editRetention(address, active, reload));
    return lockLine("Retention", state, edit);
  });
  const hold = loadIfAllowed("the legal hold", async (reload) => {
    const result = await read("legal-hold");
    if (result === null) return undefined;
    const isOn = result.text("Status") === "ON";
    const change = button(isOn ? "Remove hold" : "Place hold", () => changeHold(address, !isOn, reload));
    return lockLine("Legal hold", isOn ? "On" : "Off", change);
  });
  return card({ title: "Object lock" }, retention, hold);
}

/**
 * @param {string} title
 * @param {string} state
 * @param {HTMLElement} action
 */
function lockLine(title, state, action) {
  return h("div", { class: "heading" }, h("div", {}, h("p", { class: "muted" }, title), h("p", {}, state)), action);
}

/**
 * @param {Address} address
 * @param {boolean} on
 * @param {() => unknown} onSaved
 */
function changeHold(address, on, onSaved) {
  async function onSubmit() {
    const body = toXml("LegalHold", { Status: on ? "ON" : "OFF" });
    await s3({ ...locate(address, { "legal-hold": "" }), method: "PUT", body });
    toast(on ? "Placed the legal hold." : "Removed the legal hold.");
    onSaved();
  }
  const effect = on
    ? "This version cannot be deleted permanently until the hold is removed."
    : "Users and lifecycle rules will be able to delete this version, unless retention protects it.";
  formDialog({ title: "Legal hold", submit: on ? "Place hold" : "Remove hold", onSubmit }, h("p", {}, effect));
}

/**
 * @param {Address} address
 * @param {Retention | undefined} active
 * @param {() => unknown} onSaved
 */
function editRetention(address, active, onSaved) {
  const isFixed = active?.mode === "COMPLIANCE";
  const until = timeInput(active?.until ?? now() + DAY);
  const untilField = field("Retain until", until, `Time zone: ${TIME_ZONE}`);
  const onchange = () => (untilField.hidden = until.disabled = !mode.value);
  const attributes = { disabled: isFixed, onchange };
  const mode = select([...Object.entries(MODES), ["", "No retention"]], active?.mode, attributes);
  const bypass = input({ type: "checkbox" });
  async function save() {
    const retention = mode.value && { Mode: mode.value, RetainUntilDate: new Date(until.getTime()).toISOString() };
    const headers = bypass.checked ? { "x-amz-bypass-governance-retention": "true" } : undefined;
    await s3({ ...locate(address, { retention: "" }), method: "PUT", headers, body: toXml("Retention", retention) });
    toast("Saved the retention.");
    onSaved();
  }
  function onSubmit() {
    if (mode.value && until.getTime() <= now()) throw new Error("Choose a time in the future.");
    if (mode.value !== "COMPLIANCE") return save();
    const end = `${dateTime(until.getTime())} (${relativeTime(until.getTime())})`;
    return formDialog(
      { title: "Lock in compliance mode", submit: "Lock", confirmName: nameToType(address.key), onSubmit: save },
      notice("warn", `This cannot be undone. No user or operator can delete this version before ${end}.`),
    );
  }
  const modes =
    "Users with the bypass permission can end governance retention. Compliance retention can only be extended.";
  formDialog(
    { title: "Edit retention", submit: "Save", onSubmit },
    field("Mode", mode, modes),
    untilField,
    active && !isFixed && field("Bypass governance retention", bypass, "Required for any change except an extension."),
  );
}
