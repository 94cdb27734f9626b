// The access keys of the user who is signed in.

import { h } from "../../lib/dom.js";
import { href } from "../../lib/navigation.js";
import { card, page } from "../../ui/layout.js";
import { empty } from "../../ui/states.js";
import { signedInIdentity } from "./api.js";
import { endpointCard } from "./endpoint.js";
import { keysCard } from "./keys.js";

const ROOT = {
  title: "You are signed in as the root user",
  text: "Only an operator can manage the root user's keys. For an application, create a user and give it a key.",
};
const ROLE = {
  title: "You are signed in with a role",
  text: [
    "Roles have no permanent keys. With single sign-on, ",
    h("code", {}, "bulkhead login"),
    " gives your tools temporary credentials. For an application, create a user and give it a key.",
  ],
};

/** @param {import("../../lib/navigation.js").Route} route */
export default function ownKeysPage({ signal }) {
  const self = signedInIdentity();
  const action = h("a", { class: "button primary", href: href(["users"]) }, "Go to users");
  const keys =
    self?.kind === "User"
      ? keysCard(self.name, signal, `Keys of ${self.name}`)
      : card({}, empty({ icon: "key", ...(self ? ROLE : ROOT), action }));
  const endpoint = endpointCard(signal);
  return page({ title: "Access keys", description: "Connect applications and command-line tools." }, keys, endpoint);
}
