// The frame of the page of a user, group or role.

import { h } from "../../lib/dom.js";
import { hasCode } from "../../lib/errors.js";
import { href } from "../../lib/navigation.js";
import { card, page } from "../../ui/layout.js";
import { load } from "../../ui/states.js";
import { iam, nameParam } from "./api.js";
import { deleteButton } from "./delete.js";
import { details } from "./parts.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Xml } from "../../lib/xml.js" */

/**
 * @typedef {object} Content
 * @property {Child} cards
 * @property {Child} [actions]
 * @property {(entity: Xml, reload: () => unknown) => Child} [overview]
 */

/**
 * @param {import("./api.js").Identity} identity
 * @param {AbortSignal} signal
 * @param {Content} content
 */
export function identityPage(identity, signal, { cards, actions, overview = (entity) => card({}, details(entity)) }) {
  const { kind, name } = identity;
  const label = kind === "Role" ? "Roles" : "Users";
  const parent = { label, href: href([label.toLowerCase()]) };
  const rest = h("div", { class: "slot" }, cards);
  const top = load(async (reload) => {
    rest.hidden = false;
    try {
      return overview((await iam(`Get${kind}`, nameParam(identity), signal)).all(kind)[0], reload);
    } catch (error) {
      rest.hidden = hasCode(error, "NoSuchEntity");
      throw error;
    }
  });
  return page({ title: name, parents: [parent], actions: [actions, deleteButton(identity, parent.href)] }, top, rest);
}
