// Creates accounts, and changes their quotas and limits.

import { h } from "../../lib/dom.js";
import { href, navigate, refresh } from "../../lib/navigation.js";
import { button } from "../../ui/buttons.js";
import { dialog } from "../../ui/dialog.js";
import { field, input, select } from "../../ui/forms.js";
import { facts, row } from "../../ui/layout.js";
import { notice, toast } from "../../ui/states.js";
import { get } from "../api.js";
import { LIMITS, QUOTAS } from "../parts/accounts.js";
import { isInService } from "../parts/cells.js";
import { parseAmounts } from "./amounts.js";
import { actionDialog, flags, valuesOf } from "./dialog.js";
import { newKey } from "./keys.js";

/** @import { Account, Amounts, CreatedAccount } from "../types.js" */

const SETTINGS = {
  quota: { quantities: QUOTAS, reset: "none", result: "Writes that exceed a quota are refused. No data is deleted." },
  limits: { quantities: LIMITS, reset: "default", result: "Requests that exceed a limit are delayed or refused." },
};

/** @param {() => unknown} onCreated */
export async function createAccount(onCreated) {
  const regions = new Set((await get("cells")).filter(isInService).map((cell) => cell.region));
  const controls = {
    name: input({ required: true }),
    email: input({ required: true, inputmode: "email" }),
    bytes: input({ placeholder: "Cell default" }),
    objects: input({ placeholder: "Cell default" }),
    region: select([["", "Fleet default"], ...regions]),
  };
  actionDialog(
    {
      title: "Create an account",
      submit: "Create account",
      effect: () => [
        `The account is placed in a cell with free capacity in ${controls.region.value || "the fleet's region"}, and `,
        "any quota that you enter is reserved there. Its secret access key is shown only once.",
      ],
      command: () => ["account", "create", ...flags(valuesOf(controls))],
      async run(send) {
        const { name, email, region, ...amounts } = valuesOf(controls);
        const quota = parseAmounts(amounts, "none");
        const unlimited = Object.keys(quota).filter((key) => quota[key] === null);
        showKey(await send("POST", "accounts", { name, email, quota, unlimited, regions: region ? [region] : [] }));
        onCreated();
      },
    },
    field("Name", controls.name),
    field("Email address", controls.email),
    field("Storage quota", controls.bytes, 'Such as 500GiB, or "none"'),
    field("Object quota", controls.objects, 'Such as 10M, or "none"'),
    field("Region", controls.region),
  );
}

/** @param {CreatedAccount} account */
function showKey(account) {
  const { account_id: id, display_name: name, cell } = account;
  dialog(
    { title: "Account created", wide: true, hasSecret: true },
    facts({ Name: name, "Account ID": id, Cell: cell, "Cell endpoint": account.endpoints?.join(" or ") }),
    newKey(account),
    row(button("Go to the account", () => navigate(href(["operator", "accounts", id])), { kind: "primary" })),
  );
}

/**
 * @param {Account} account
 * @param {keyof typeof SETTINGS} setting
 */
export async function changeAccount(account, setting) {
  const id = account.account_id;
  const { quantities, reset, result } = SETTINGS[setting];
  const { capacity } = await get("cells/{id}", { id: account.cell });
  const controls = Object.fromEntries(quantities.map(({ key }) => [key, input({ placeholder: "Unchanged" })]));
  const changes = () => parseAmounts(valuesOf(controls), reset);
  /** @type {(amounts: Amounts, quantity: import("../parts/accounts.js").Quantity) => string} */
  const describe = (amounts, { key, format }) => (typeof amounts[key] === "number" ? format(amounts[key]) : reset);
  function effect() {
    const wanted = changes();
    const changed = quantities.filter(({ key }) => key in wanted);
    if (changed.length === 0) return `Nothing yet. Enter an amount such as 500GiB or 10k, or "${reset}".`;
    const lines = changed.map((one) => `${one.label} will be set to ${describe(wanted, one)}. `);
    const isTooLarge = Object.entries(capacity).some(([key, most]) => most > 0 && (wanted[key] ?? 0) > most);
    const warning = `The quota exceeds the capacity of cell ${account.cell}. An account cannot span cells.`;
    return [h("p", {}, lines, result), isTooLarge && notice("warn", warning)];
  }
  actionDialog(
    {
      title: `Set the ${setting} of ${account.display_name}`,
      submit: `Set ${setting}`,
      effect,
      command: () => ["account", setting, id, ...flags(valuesOf(controls))],
      async run(send) {
        // The call replaces all values, and another operator may have changed some since the page was loaded.
        const current = await get("accounts/{id}", { id });
        await send("PUT", `accounts/${id}/${setting}`, { ...current[setting], ...changes() });
        toast(`Saved the ${setting}.`);
        refresh();
      },
    },
    quantities.map((one) => field(one.label, controls[one.key], `Currently ${describe(account[setting], one)}`)),
  );
}
