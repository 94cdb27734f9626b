// Drains and resumes hosts, and explains how to replace one.

import { h } from "../../lib/dom.js";
import { shellCommand } from "../../lib/format.js";
import { refresh } from "../../lib/navigation.js";
import { button, codeBlock } from "../../ui/buttons.js";
import { dialog } from "../../ui/dialog.js";
import { toast } from "../../ui/states.js";
import { actionButton, actionDialog } from "./dialog.js";

/** @import { Host } from "../types.js" */

const ACTIONS = {
  drain: {
    label: "Drain",
    effect:
      "The host's processes stop as soon as the rest of the fleet can do without them. Clients that use the host's " +
      "own address fail until it is back. The processes start again after a reboot, or when you resume the host.",
  },
  resume: { label: "Resume", effect: "Any drain of the host ends, and its stopped processes start again." },
};

/** @param {Host} host */
export function hostButtons({ name, state }) {
  // A host that is waiting or not reporting may or may not have a pending drain, so it gets both buttons.
  const buttons = [
    !["stopping", "drained"].includes(state) && actionButton("Drain", () => control(name, "drain")),
    !["serving", "starting"].includes(state) && actionButton("Resume", () => control(name, "resume")),
    button("Replace", () => explainReplacement(name)),
  ];
  return buttons.map((one) => one && Object.assign(one, { ariaLabel: `${one.textContent} ${name}` }));
}

/**
 * @param {string} host
 * @param {keyof typeof ACTIONS} action
 */
function control(host, action) {
  const { label, effect } = ACTIONS[action];
  actionDialog({
    title: `${label} host ${host}`,
    submit: `${label} host`,
    danger: action === "drain",
    effect: () => effect,
    command: () => ["host", action, host],
    async run(send) {
      await send("POST", `hosts/${host}/${action}`);
      toast(`Asked host ${host} to ${action}.`);
      refresh();
    },
  });
}

/** @param {string} host */
function explainReplacement(host) {
  dialog(
    { title: `Replace host ${host}` },
    h("p", {}, "Run this command on a control-plane host. It requires the admin role."),
    codeBlock(shellCommand(["sudo", "bulkhead", "host", "replace", host]), "Command"),
    h("p", {}, `It prints a join command for the new machine, which then takes over the roles and nodes of ${host}.`),
  );
}
