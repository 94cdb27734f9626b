// The access keys of a user.

import { h } from "../../lib/dom.js";
import { button, iconButton } from "../../ui/buttons.js";
import { badge, card, row, timeAgo } from "../../ui/layout.js";
import { load } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { changeDialog } from "../editing/change.js";
import { paragraphs } from "../editing/controls.js";
import { iam, list } from "./api.js";
import { findEndpoints } from "./endpoint.js";
import { showNewKey } from "./new-key.js";
import { CREATED, nothing } from "./parts.js";

/** @import { Xml } from "../../lib/xml.js" */

const EFFECT = "Applications, console sessions and share links that use this key stop working.";

/**
 * @param {string} UserName
 * @param {AbortSignal} signal
 */
export function keysCard(UserName, signal, title = "Access keys") {
  const content = load(async (reload) =>
    table(await list("ListAccessKeys", "AccessKeyMetadata", { UserName }, signal), {
      label: "Access keys",
      columns: [
        { title: "Key", kind: "text", cell: keyLabel },
        CREATED,
        { title: "Last used", cell: (key) => load(() => lastUse(key, signal)) },
        { title: "Actions", kind: "actions", cell: (key) => keyActions(key, reload) },
      ],
      empty: nothing("No access keys. A key is needed to sign in and to connect applications."),
    }),
  );
  async function create() {
    const { recommended } = await findEndpoints(signal);
    signal.throwIfAborted();
    try {
      const result = await iam("CreateAccessKey", { UserName });
      showNewKey(result.text("AccessKey/AccessKeyId"), result.text("AccessKey/SecretAccessKey"), recommended);
    } finally {
      // If the response was lost, the key may exist anyway.
      await content.reload();
    }
  }
  const description = "A user can have two keys. Their last use is reported with a delay of up to an hour.";
  return card(
    { title, description, actions: button("Create key", create, { icon: "plus", kind: "primary" }) },
    content,
  );
}

/** @param {Xml} key */
function keyLabel(key) {
  const state = key.text("Status") === "Active" ? badge("Active", "good") : badge("Disabled");
  return row(h("code", {}, key.text("AccessKeyId")), state);
}

/**
 * @param {Xml} key
 * @param {AbortSignal} signal
 */
async function lastUse(key, signal) {
  const result = await iam("GetAccessKeyLastUsed", { AccessKeyId: key.text("AccessKeyId") }, signal);
  const time = result.text("AccessKeyLastUsed/LastUsedDate");
  return h("div", { class: "last-use" }, time ? timeAgo(time) : nothing("No record"));
}

/**
 * @param {Xml} key
 * @param {() => unknown} after
 */
function keyActions(key, after) {
  const id = key.text("AccessKeyId");
  const params = { UserName: key.text("UserName"), AccessKeyId: id };
  const isActive = key.text("Status") === "Active";
  const verb = isActive ? "Disable" : "Enable";
  function toggle() {
    const apply = () => iam("UpdateAccessKey", { ...params, Status: isActive ? "Inactive" : "Active" });
    const labels = { title: `${verb} ${id}`, submit: `${verb} key`, done: `${verb}d the key.` };
    const effect = isActive ? `${EFFECT} You can enable it again.` : "Anyone who has the key can use it again.";
    changeDialog({ ...labels, danger: isActive, apply, after }, paragraphs(effect));
  }
  function remove() {
    const labels = { title: `Delete ${id}`, submit: "Delete key", done: "Deleted the key." };
    const apply = () => iam("DeleteAccessKey", params);
    changeDialog({ ...labels, confirmName: params.UserName, apply, after }, paragraphs(EFFECT));
  }
  return [button(verb, toggle), iconButton("trash", `Delete ${id}`, remove)];
}
