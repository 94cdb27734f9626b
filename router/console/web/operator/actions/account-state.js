// Suspends, resumes, deletes and undeletes accounts.

import { count } from "../../lib/format.js";
import { href, navigate, refresh } from "../../lib/navigation.js";
import { field, input } from "../../ui/forms.js";
import { toast } from "../../ui/states.js";
import { get } from "../api.js";
import { words } from "../parts/text.js";
import { actionButton, actionDialog } from "./dialog.js";

/** @import { Account } from "../types.js" */

const ACTIONS = {
  suspend: {
    path: "suspend",
    effect: "All requests of the account and its users are refused until you resume it. Its data is kept.",
    result: "Suspended",
  },
  resume: { path: "resume", effect: "The account's requests are served again.", result: "Resumed" },
  undelete: {
    path: "restore",
    effect: "The account returns to its previous state, with its data, keys, users and settings.",
    result: "Undeleted",
  },
};

/** @param {Account} account */
export function stateButtons(account) {
  const { state } = account;
  const canDelete = ["active", "suspended"].includes(state);
  return [
    state === "active" && actionButton("Suspend", () => changeState(account, "suspend"), { icon: "pause" }),
    state === "suspended" && actionButton("Resume", () => changeState(account, "resume"), { icon: "play" }),
    state === "deleted" && actionButton("Undelete", () => changeState(account, "undelete"), { icon: "restore" }),
    canDelete && actionButton("Delete account", () => deleteAccount(account), { icon: "trash", kind: "danger" }),
  ];
}

/**
 * @param {Account} account
 * @param {keyof typeof ACTIONS} action
 */
function changeState({ account_id: id, display_name: name }, action) {
  const { path, effect, result } = ACTIONS[action];
  actionDialog({
    title: `${words(action)} ${name}`,
    submit: `${words(action)} account`,
    confirmName: action === "suspend" ? id : undefined,
    effect: () => effect,
    command: () => ["account", action, id],
    async run(send) {
      await send("POST", `accounts/${id}/${path}`);
      toast(`${result} ${name}.`);
      refresh();
    },
  });
}

/** @param {Account} account */
async function deleteAccount({ account_id: id, display_name: name }) {
  const [{ buckets }, { restore_days: days }] = await Promise.all([get("accounts/{id}", { id }), get("status")]);
  const purge = input({ type: "checkbox" });

  function effect() {
    if (!purge.checked) {
      return buckets > 0
        ? `The account has ${count(buckets, "bucket")}, so it can be deleted only together with its data.`
        : "The account and its keys are deleted permanently. This cannot be undone.";
    }
    const when = days
      ? `You can undelete the account for ${count(days, "day")}. After that, its data is deleted permanently.`
      : "Its data is deleted permanently. This cannot be undone.";
    return `All requests of the account are refused at once. It has ${count(buckets, "bucket")}. ${when}`;
  }

  actionDialog(
    {
      title: `Delete ${name}`,
      submit: "Delete account",
      confirmName: id,
      role: () => (purge.checked ? "admin" : "operator"),
      effect,
      command: () => ["account", "delete", id, ...(purge.checked ? ["--purge"] : [])],
      async run(send) {
        const hasData = purge.checked;
        await (hasData ? send("POST", `accounts/${id}/purge`) : send("DELETE", `accounts/${id}`));
        toast(hasData && !days ? `Started deleting ${name}.` : `Deleted ${name}.`);
        navigate(href(["operator", "accounts"]));
      },
    },
    field("Also delete all buckets, objects and queued messages", purge),
  );
}
