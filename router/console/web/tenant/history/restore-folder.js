// The dialog that restores many files. It shows the plan, then the progress, and then the result.

import { fill, h } from "../../lib/dom.js";
import { ApiError, isAbort } from "../../lib/errors.js";
import { bytes, count, number } from "../../lib/format.js";
import { button } from "../../ui/buttons.js";
import { dialog } from "../../ui/dialog.js";
import { field, form, input } from "../../ui/forms.js";
import { facts, progress } from "../../ui/layout.js";
import { empty, load, notice, showError, toast } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { displayName, nameCell, nameToType } from "../files/names.js";
import { fileName } from "../objects/address.js";
import { restoreObject } from "../objects/copy.js";
import { keepTabOpen, PROPERTIES_KEPT } from "../objects/restore.js";

/** @import { Plan, Step } from "./plan.js" */
/** @typedef {{total: number, restored: number, failures: {key: string, error: unknown}[]}} Outcome */

const FILES_MAX = 100_000;
const FAILURES_MAX = 1000;
const NAMES_SHOWN = 100;
const CONCURRENT_COPIES = 4;

/**
 * @param {Plan} plan
 * @param {() => unknown} onFinished
 */
export function restoreFolderDialog(plan, onFinished) {
  const { bucket, prefix } = plan.place;
  const stop = new AbortController();
  const status = h("p", { class: "slot muted" });
  /** @type {(label: string, action: () => unknown) => HTMLElement} */
  const footer = (label, action) => h("div", { class: "row submit" }, button(label, action));
  const close = () => element.close();

  /** @param {Step[]} steps */
  async function run(steps) {
    const bar = h("div", { class: "slot" });
    const stopping = footer("Stop", () => stop.abort());
    fill(content, bar, stopping).querySelector("button")?.focus();
    /** @type {Outcome} */
    const outcome = { total: steps.length, restored: 0, failures: [] };
    /** @param {number} fraction */
    const onProgress = (fraction) => {
      const text = `${number(outcome.restored)} of ${count(outcome.total, "file")} restored. Keep this dialog open.`;
      fill(bar, progress("Restoring", fraction), h("p", { class: "muted" }, text));
    };
    onProgress(0);
    await keepTabOpen(copyAll(steps, outcome, stop.signal, onProgress));
    if (element.open) fill(content, result(outcome, prefix), footer("Done", close)).querySelector("button")?.focus();
    else if (outcome.restored === outcome.total) toast(summary(outcome));
    else showError(new Error(summary(outcome)));
    onFinished();
  }

  const content = load(async () => {
    const steps = await collect(plan, stop.signal, status).finally(() => fill(status));
    if (steps.length === 0) return empty({ icon: "check", title: "Nothing to restore" });
    return confirmation(plan, steps, () => run(steps), close);
  });
  const element = dialog(
    { title: `Restore ${fileName(prefix || bucket)}` },
    h("p", {}, plan.description),
    status,
    content,
  );
  element.addEventListener("close", () => stop.abort());
}

/**
 * @param {Plan} plan
 * @param {AbortSignal} signal
 * @param {HTMLElement} status
 */
async function collect(plan, signal, status) {
  const steps = [];
  let examined = 0;
  for await (const step of plan.scan(signal)) {
    if (step) steps.push(step);
    if (++examined % 1000 === 0) fill(status, `Checked ${count(examined, "file")}…`);
    if (steps.length > FILES_MAX) {
      const advice = "Restore the subfolders separately, or ask your operator for a rewind.";
      throw new Error(`The console restores at most ${count(FILES_MAX, "file")} at a time. ${advice}`);
    }
  }
  return steps;
}

/**
 * @param {Plan} plan
 * @param {Step[]} steps
 * @param {() => unknown} onConfirmed
 * @param {() => unknown} onCancelled
 */
function confirmation({ place: { bucket, prefix } }, steps, onConfirmed, onCancelled) {
  const replaced = steps.filter((step) => step.replaces);
  const danger = replaced.length > 0;
  const name = nameToType(prefix || bucket);
  const typed = input({ required: true });
  function onSubmit() {
    if (danger && typed.value !== name) throw new Error(`Type "${name}" exactly to continue.`);
    return onConfirmed();
  }
  const names = replaced.slice(0, NAMES_SHOWN).map(({ source }) => h("li", {}, nameCell(source.key, prefix)));
  const more = replaced.length > NAMES_SHOWN && h("li", {}, `and ${number(replaced.length - NAMES_SHOWN)} more`);
  const recovery = "Unless versioning is enabled, replaced files are kept only in the undo log.";
  return form(
    { submit: `Restore ${count(steps.length, "file")}`, danger, onSubmit, actions: button("Cancel", onCancelled) },
    facts({
      "Files to bring back": number(steps.length - replaced.length),
      "Files to replace": danger && number(replaced.length),
      "Total size": bytes(steps.reduce((total, { size }) => total + size, 0)),
    }),
    danger && notice("warn", `${count(replaced.length, "current file")} will be replaced. ${recovery}`),
    danger && h("ul", { class: "key-list", tabindex: 0, "aria-label": "Files that will be replaced" }, names, more),
    h("p", { class: "muted" }, `Nothing is deleted, so files that were added later remain. ${PROPERTIES_KEPT}`),
    danger && field(`Type "${name}" to confirm`, typed),
  );
}

/**
 * @param {Step[]} steps
 * @param {Outcome} outcome Updated after each file.
 * @param {AbortSignal} signal
 * @param {(fraction: number) => void} onProgress
 */
async function copyAll(steps, outcome, signal, onProgress) {
  const queue = steps.values();
  const partial = Array.from({ length: CONCURRENT_COPIES }, () => 0);
  const workers = partial.map(async (_, worker) => {
    /** @param {number} fraction The completed part of this worker's file. */
    function report(fraction) {
      partial[worker] = fraction;
      onProgress(partial.reduce((sum, part) => sum + part, outcome.restored + outcome.failures.length) / outcome.total);
    }
    for (const step of queue) {
      if (signal.aborted || outcome.failures.length >= FAILURES_MAX) return;
      try {
        await restoreObject(step, { signal, onProgress: report });
        outcome.restored++;
      } catch (error) {
        if (!isAbort(error)) outcome.failures.push({ key: step.source.key, error });
      }
      report(0);
    }
  });
  await Promise.all(workers);
}

/** @param {Outcome} outcome */
function summary({ total, restored, failures }) {
  const remaining = total - restored - failures.length;
  const failed = failures.length > 0 ? ` ${number(failures.length)} failed.` : "";
  const stopped = remaining > 0 ? ` Stopped with ${number(remaining)} remaining.` : "";
  return `Restored ${number(restored)} of ${count(total, "file")}.${failed}${stopped}`;
}

/**
 * @param {Outcome} outcome
 * @param {string} prefix
 */
function result(outcome, prefix) {
  const tone = outcome.failures.length > 0 ? "bad" : outcome.restored < outcome.total ? "warn" : "good";
  const failures = table(outcome.failures, {
    label: "Failures",
    columns: [
      { title: "File", kind: "text", cell: ({ key }) => displayName(key, prefix) },
      { title: "Reason", kind: "text", cell: ({ error }) => reason(error) },
    ],
    empty: undefined,
  });
  const message = Object.assign(notice(tone, summary(outcome)), { role: "alert" });
  return [message, failures && h("div", { class: "restore-failures" }, failures)];
}

/** @param {unknown} error */
function reason(error) {
  if (error instanceof ApiError && error.explanation) return `Access denied: ${error.explanation}`;
  return error instanceof Error ? error.message : String(error);
}
