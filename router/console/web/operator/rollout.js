// The latest rollout, and the builds that are running.

import { h } from "../lib/dom.js";
import { unlessAbsent } from "../lib/errors.js";
import { count, number } from "../lib/format.js";
import { codeBlock } from "../ui/buttons.js";
import { badge, card, facts, page, progress } from "../ui/layout.js";
import { empty, notice, poll } from "../ui/states.js";
import { table } from "../ui/table.js";
import { rolloutButtons } from "./actions/rollout.js";
import { get, variant } from "./api.js";
import { detailed, message, words } from "./parts/text.js";
import { timeline } from "./parts/timeline.js";

/** @import { Rollout, RolloutStatus, Wave } from "./types.js" */

const NAMES_SHOWN = 12;
/** @type {Record<string, import("../ui/layout.js").Tone>} */
const TONES = { running: "info", done: "info", finished: "good" };

/** @param {import("../lib/navigation.js").Route} route */
export default function rolloutPage({ signal }) {
  async function render() {
    const { rollout, builds, unproven } = await get("rollout", { signal });
    const id = rollout?.operation;
    const operation = rollout && (await unlessAbsent(get("operations/{id}", { id, signal }), "not_found"));
    const warning = `These cells run a build that has not been tested with their blueprint: ${abridge(unproven)}.`;
    return [
      rollout ? summary(rollout, builds) : card({}, noRollout()),
      card({ title: "Running builds" }, unproven.length > 0 && notice("warn", warning), buildTable(builds)),
      operation && card({ title: "History", description: `Started by ${operation.by}` }, timeline(operation)),
    ];
  }
  return page({ title: "Rollout" }, poll(signal, render, 2000));
}

function noRollout() {
  const action = codeBlock("bulkhead rollout start --build PATH", "Command");
  const text = "To upgrade the fleet in waves, run this command on a control plane machine.";
  return empty({ title: "No rollout has been started", text, icon: "layers", action });
}

/**
 * @param {Rollout} rollout
 * @param {RolloutStatus["builds"]} builds
 */
function summary(rollout, builds) {
  const { name, why } = variant(rollout.state);
  const isAdvancing = name === "running" || name === "paused";
  const [upgraded, total] = [builds[rollout.build]?.length ?? 0, Object.values(builds).flat().length];
  const share = `This build runs in ${number(upgraded)} of ${count(total, "running process", "running processes")}.`;
  const waves = rollout.waves.map((wave, i) => h("li", { "aria-current": i === 0 && "step" }, waveName(wave)));
  return card(
    { title: `Build ${rollout.build}`, actions: rolloutButtons(rollout) },
    detailed(progress("Processes upgraded", upgraded / total), share),
    facts({
      State: badge(name === "done" ? "On trial" : words(name), TONES[name] ?? "warn"),
      Reason: why && message(why),
      "Current step": (isAdvancing || name === "rolling_back") && message(rollout.progress),
      "Next step": name === "done" && message("Run `bulkhead rollout finish`. Until then, you can roll back."),
      "Waves left": isAdvancing && waves.length > 0 && h("ol", { class: "waves" }, waves),
      "Previous build": rollout.usual,
      "Data formats": rollout.has_new_format ? "New; a finished rollout cannot be rolled back" : "Unchanged",
    }),
  );
}

/** @param {Wave} wave */
function waveName(wave) {
  if (typeof wave === "string") return words(wave);
  if ("new_cell" in wave) return `Test cell ${wave.new_cell.cell}`;
  if ("first_node" in wave) return `Node ${wave.first_node.process}`;
  return wave.cells.length === 1 ? `Cell ${wave.cells[0]}` : count(wave.cells.length, "cell");
}

/** @param {RolloutStatus["builds"]} builds */
function buildTable(builds) {
  return table(Object.entries(builds), {
    label: "Running builds",
    empty: empty({ title: "No process has reported its build", icon: "server" }),
    columns: [
      { title: "Build", cell: ([build]) => h("code", {}, build) },
      { title: "Processes", kind: "text", cell: ([, names]) => abridge(names) },
    ],
  });
}

/** @param {string[]} names */
function abridge(names) {
  const more = names.length - NAMES_SHOWN;
  return names.slice(0, NAMES_SHOWN).join(", ") + (more > 0 ? ` and ${number(more)} more` : "");
}
