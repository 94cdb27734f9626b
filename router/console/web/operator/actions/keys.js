// Creates, disables, enables and deletes the root keys of an account.

import { config } from "../../lib/config.js";
import { shellCommand } from "../../lib/format.js";
import { button, codeBlock } from "../../ui/buttons.js";
import { dialog } from "../../ui/dialog.js";
import { row } from "../../ui/layout.js";
import { notice, toast } from "../../ui/states.js";
import { message, words } from "../parts/text.js";
import { actionDialog } from "./dialog.js";

/** @import { Account, CreatedKey } from "../types.js" */

const EFFECTS = {
  disable: "Requests that are signed with the key are refused until you enable it again.",
  enable: "Anyone who has the key's secret gets full access to the account again.",
  delete: "Requests that are signed with the key are refused. This cannot be undone.",
};

/**
 * Shows a new key as shell commands that configure a client.
 * @param {CreatedKey} key
 */
export function newKey({ account_id: id, access_key_id: key, secret_access_key: secret }) {
  // A replayed response has no secret.
  if (!secret) {
    const remedy = `Delete key ${key}, and create another on the account's page or with \`bulkhead key create ${id}\`.`;
    return notice("warn", message(`The response with the secret was lost. ${remedy}`));
  }

  const variables = { AWS_ACCESS_KEY_ID: key, AWS_SECRET_ACCESS_KEY: secret, AWS_ENDPOINT_URL: config.s3_url };
  const lines = Object.entries(variables).map(([name, value]) => `export ${name}=${shellCommand([value])}`);
  return [
    notice("warn", "Copy the secret access key now. It cannot be shown again."),
    codeBlock(lines.join("\n"), "Access key"),
  ];
}

/**
 * @param {Account} account
 * @param {() => unknown} onCreated
 */
export function createKey({ account_id: id, display_name: name }, onCreated) {
  actionDialog({
    title: `Create a root key for ${name}`,
    submit: "Create key",
    effect: () => "The key has full access to the account. Its secret is shown only once.",
    command: () => ["key", "create", id],
    async run(send) {
      const content = newKey(await send("POST", `accounts/${id}/keys`));
      const done = button("Done", () => element.close(), { kind: "primary" });
      const element = dialog({ title: "Root key created", wide: true, hasSecret: true }, content, row(done));
      onCreated();
    },
  });
}

/**
 * @param {Account} account
 * @param {string} key
 * @param {keyof typeof EFFECTS} action
 * @param {() => unknown} onChanged
 */
export function changeKey({ account_id: id }, key, action, onChanged) {
  const path = `accounts/${id}/keys/${encodeURIComponent(key)}`;
  actionDialog({
    title: `${words(action)} key ${key}`,
    submit: `${words(action)} key`,
    danger: action !== "enable",
    confirmName: action === "delete" ? key : undefined,
    effect: () => EFFECTS[action],
    command: () => ["key", action, id, key],
    async run(send) {
      await (action === "delete" ? send("DELETE", path) : send("POST", `${path}/${action}`));
      toast(`${words(action)}d key ${key}.`);
      onChanged();
    },
  });
}
