// The root keys of an account.

import { h } from "../../lib/dom.js";
import { badge, card, timeAgo } from "../../ui/layout.js";
import { empty, load } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { actionButton } from "../actions/dialog.js";
import { changeKey, createKey } from "../actions/keys.js";
import { get } from "../api.js";
import { detailed, words } from "./text.js";

/** @import { Account, RootKey } from "../types.js" */

/**
 * @param {Account} account
 * @param {AbortSignal} signal
 */
export function keyCard(account, signal) {
  const list = load(async (reload) => {
    /** @param {RootKey} key */
    function buttons({ access_key_id: key, disabled }) {
      return /** @type {const} */ ([disabled ? "enable" : "disable", "delete"]).map((action) => {
        const element = actionButton(words(action), () => changeKey(account, key, action, reload));
        return Object.assign(element, { ariaLabel: `${words(action)} key ${key}` });
      });
    }

    return table(await get("accounts/{id}/keys", { id: account.account_id, signal }), {
      label: "Root keys",
      empty: empty({ title: "No root keys", icon: "key" }),
      columns: [
        { title: "Key", kind: "text", cell: (key) => detailed(h("code", {}, key.access_key_id), keyBadge(key)) },
        { title: "Created", optional: true, cell: (key) => timeAgo(key.created_at) },
        { title: "Actions", kind: "actions", cell: buttons },
      ],
    });
  });

  const actions = actionButton("Create key", () => createKey(account, list.reload), { icon: "plus" });
  return card({ title: "Root keys", description: "A root key has full access to the account.", actions }, list);
}

/** @param {RootKey} key */
function keyBadge({ disabled }) {
  return disabled ? badge("Disabled", "warn") : badge("Enabled", "good");
}
