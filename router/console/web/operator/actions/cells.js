// Stamps and drains cells.

import { h } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { href, navigate, refresh } from "../../lib/navigation.js";
import { field, input } from "../../ui/forms.js";
import { notice, toast } from "../../ui/states.js";
import { get } from "../api.js";
import { actionDialog, flags, valuesOf } from "./dialog.js";

/** @import { Cell } from "../types.js" */

export async function stampCell() {
  const cells = await get("cells");
  const controls = {
    name: input({ required: true, maxlength: 32, pattern: "[a-z0-9\\-]+" }),
    blueprint: input({ required: true, value: cells.at(-1)?.blueprint }),
    region: input({ placeholder: "Fleet default" }),
  };
  actionDialog(
    {
      title: "Stamp a cell",
      submit: "Stamp cell",
      effect: () => [
        `The control plane starts the nodes of a new cell in ${controls.region.value || "the fleet's region"}, `,
        "certifies the cell with a load test if the fleet requires one, and then opens it to new accounts.",
      ],
      command: () => ["cell", "stamp", ...flags(valuesOf(controls))],
      async run(send) {
        const { name, blueprint, region } = valuesOf(controls);
        // The API would treat the request as a retry, and succeed without creating a cell.
        if (cells.some(({ cell }) => cell === name)) throw new Error(`Cell ${name} already exists.`);
        await send("POST", "cells", { name, blueprint, region: region || null });
        toast(`Started stamping cell ${name}.`);
        navigate(href(["operator", "fleet", name]));
      },
    },
    field("Name", controls.name, "Lowercase letters, digits and hyphens"),
    field("Blueprint", controls.blueprint),
    field("Region", controls.region),
  );
}

/** @param {string} id */
export async function drainCell(id) {
  const [cell, cells] = await Promise.all([get("cells/{id}", { id }), get("cells")]);
  const hasNeighbour = cells.some((other) => other.cell !== id && other.region === cell.region && !other.refuses);
  const result =
    cell.accounts === 0
      ? `Cell ${id} is empty, so it is closed permanently at once. This cannot be undone.`
      : `Cell ${id} holds ${count(cell.accounts, "account")}, including copies. Its accounts move to other cells, ` +
        "a few at a time. You can cancel the drain until the cell is empty. It is then closed permanently.";
  const warning = `No other cell in ${cell.region} accepts accounts. Open or stamp one first.`;
  actionDialog({
    title: `Drain cell ${id}`,
    submit: "Drain cell",
    confirmName: id,
    effect: () => [h("p", {}, result), !hasNeighbour && notice("warn", warning)],
    command: () => ["cell", "drain", id],
    async run(send) {
      /** @type {Cell} */
      const { state } = await send("POST", `cells/${id}/drain`);
      toast(state === "draining" ? `Cell ${id} is drained.` : `Started draining cell ${id}.`);
      navigate(href(["operator", "moves"]));
    },
  });
}

/** @param {string} id */
export function cancelDrain(id) {
  actionDialog({
    title: `Stop draining cell ${id}`,
    submit: "Reopen cell",
    effect: () => `Cell ${id} opens to new accounts again. Accounts that have left do not move back.`,
    command: () => ["cell", "open", id],
    async run(send) {
      await send("POST", `cells/${id}/open`);
      toast(`Reopened cell ${id}.`);
      refresh();
    },
  });
}
