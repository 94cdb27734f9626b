// Pauses, resumes and rolls back a rollout.

import { refresh } from "../../lib/navigation.js";
import { toast } from "../../ui/states.js";
import { get, variant } from "../api.js";
import { actionButton, actionDialog } from "./dialog.js";

/** @import { Rollout } from "../types.js" */

const ACTIONS = {
  pause: {
    label: "Pause",
    effect: "No more processes are upgraded until you resume. A crash still triggers a rollback.",
    result: "Paused the rollout.",
  },
  resume: { label: "Resume", effect: "The rollout continues with its current wave.", result: "Resumed the rollout." },
  rollback: {
    label: "Roll back",
    effect: "Every upgraded process restarts with its previous build, one at a time. The rollout cannot be resumed.",
    result: "Started the rollback.",
  },
};

/** @param {Rollout} rollout */
export function rolloutButtons({ build, state, has_new_format: hasNewFormat }) {
  const { name } = variant(state);
  const canRollBack = name === "finished" ? !hasNewFormat : ["running", "paused", "done"].includes(name);
  return [
    name === "running" && actionButton("Pause", () => control(build, "pause"), { icon: "pause" }),
    name === "paused" && actionButton("Resume", () => control(build, "resume"), { icon: "play" }),
    canRollBack && actionButton("Roll back", () => control(build, "rollback"), { icon: "restore", kind: "danger" }),
  ];
}

/**
 * @param {string} build
 * @param {keyof typeof ACTIONS} action
 */
function control(build, action) {
  const { label, effect, result } = ACTIONS[action];
  actionDialog({
    title: `${label} ${build}`,
    submit: label,
    confirmName: action === "rollback" ? build : undefined,
    effect: () => effect,
    command: () => ["rollout", action],
    async run(send) {
      // The call applies to the latest rollout, whichever that is.
      const { rollout } = await get("rollout");
      if (rollout?.build !== build) throw new Error("Another rollout has started. Close this dialog to see it.");
      await send("POST", `rollout/${action}`);
      toast(result);
      refresh();
    },
  });
}
