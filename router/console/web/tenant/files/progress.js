// The dialog that shows the progress and the failures of an operation on many objects.

import { fill, h } from "../../lib/dom.js";
import { isAbort } from "../../lib/errors.js";
import { count, number } from "../../lib/format.js";
import { button } from "../../ui/buttons.js";
import { dialog } from "../../ui/dialog.js";
import { errorBox, notice, showError, toast } from "../../ui/states.js";
import { nameCell } from "./names.js";

/** @typedef {{key: string, message: string}} Failure */
/** @typedef {{succeeded: number, failures: Failure[]}} Outcome */
/** @typedef {{noun: string, verb: string, ongoing: string, past: string}} Wording */
/** @typedef {{signal: AbortSignal, report: (detail: string) => void}} Control */
/**
 * @typedef {object} Operation
 * @property {string} bucket
 * @property {Wording} wording
 * @property {(control: Control) => AsyncIterable<Outcome>} run
 * @property {() => Promise<void>} [finish] Runs only if the operation succeeded for all objects.
 */

const FAILURES_SHOWN = 50;

/**
 * Closing the dialog stops the operation.
 * @param {Operation} operation
 */
export async function runWithProgress({ bucket, wording, run, finish }) {
  const stop = new AbortController();
  const status = h("p", { role: "status" }, `${wording.ongoing}…`);
  const detail = h("small", {}, `Keep this dialog open until the ${wording.noun} finishes.`);
  const problem = h("div", { class: "slot" }, detail);
  const failures = h("ul", { class: "key-list", tabindex: 0, "aria-label": "Failures" });
  const stopButton = button("Stop", () => stop.abort());
  const actions = h("div", { class: "row submit" }, stopButton);

  const element = dialog({ title: `${wording.verb} from ${bucket}` }, status, problem, failures, actions);
  element.addEventListener("close", () => stop.abort());
  addEventListener("beforeunload", (event) => event.preventDefault(), { signal: stop.signal });

  let succeeded = 0;
  let failed = 0;
  const summary = () => `${wording.past} ${count(succeeded, "object")}${failed ? `; ${number(failed)} failed` : ""}.`;
  const participle = wording.past.toLowerCase();

  try {
    for await (const outcome of run({ signal: stop.signal, report: (text) => fill(detail, text) })) {
      succeeded += outcome.succeeded;
      failed += outcome.failures.length;
      for (const { key, message } of outcome.failures.slice(0, FAILURES_SHOWN - failures.children.length)) {
        failures.append(h("li", {}, nameCell(key, ""), h("small", {}, message)));
      }
      fill(status, summary());
    }

    if (failed > 0) {
      const shown = failed > FAILURES_SHOWN ? ` The first ${FAILURES_SHOWN} are listed.` : "";
      throw new Error(`Some objects could not be ${participle}.${shown}`);
    }
    if (finish) {
      stop.signal.throwIfAborted();
      await finish();
    }

    element.close();
    toast(summary());
  } catch (error) {
    if (!element.open) return showError(new Error(`The ${wording.noun} in ${bucket} did not finish. ${summary()}`));

    const done = button("Done", () => element.close());
    fill(status, summary());
    fill(problem, isAbort(error) ? notice("warn", `Stopped. The rest was not ${participle}.`) : errorBox(error));
    fill(actions, done);
    done.focus();
  } finally {
    stop.abort();
  }
}
