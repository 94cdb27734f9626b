// Ready-made statements for the trust policies of roles.

import { providersFor } from "../../lib/config.js";
import { unlessAbsent } from "../../lib/errors.js";
import { requireSession } from "../../lib/session.js";
import { field, input } from "../../ui/forms.js";
import { iamChoices } from "../editing/choices.js";
import { resourceField } from "../editing/controls.js";
import { iam } from "./api.js";

/** @import { Template } from "../policy/editor.js" */

const ASSUME = { Effect: "Allow", Action: "sts:AssumeRole" };
export const TRUST_REPLICATION = { ...ASSUME, Principal: { Service: "s3.amazonaws.com" } };

/** @returns {Template[]} */
export function trustTemplates() {
  const { account } = requireSession("tenant");
  const user = resourceField("User", iamChoices("Users"));
  return [
    ...providersFor("tenant").map((provider) => singleSignOn(account, provider)),
    {
      label: "One user",
      fields: user.element,
      statements: () => (user.value() ? [{ ...ASSUME, Principal: { AWS: user.value() } }] : []),
    },
    {
      label: "Users and roles whose own policies allow it",
      statements: () => [{ ...ASSUME, Principal: { AWS: `arn:aws:iam::${account}:root` } }],
    },
    { label: "Bucket replication", statements: () => [TRUST_REPLICATION] },
  ];
}

/**
 * @param {string} account
 * @param {import("../../lib/config.js").Provider} provider
 * @returns {Template}
 */
function singleSignOn(account, { name, issuer, client_id: clientId }) {
  const host = issuer.replace(/^\w+:\/\//, "");
  const arn = `arn:aws:iam::${account}:oidc-provider/${host}`;
  const group = input({ required: true });
  async function register() {
    const params = { OpenIDConnectProviderArn: arn };
    const known = await unlessAbsent(iam("GetOpenIDConnectProvider", params), "NoSuchEntity");
    if (!known) {
      await iam("CreateOpenIDConnectProvider", { Url: issuer, "ClientIDList.member.1": clientId });
    } else if (!known.texts("ClientIDList/member").includes(clientId)) {
      await iam("AddClientIDToOpenIDConnectProvider", { ...params, ClientID: clientId });
    }
  }
  const statement = () => ({
    Effect: "Allow",
    Action: "sts:AssumeRoleWithWebIdentity",
    Principal: { Federated: arn },
    Condition: {
      "ForAnyValue:StringEquals": { [`${host}:groups`]: group.value },
      StringEquals: { [`${host}:aud`]: clientId },
    },
  });
  const hint =
    "As it appears in the groups claim. The provider and the console's client ID are registered in your account " +
    "if necessary. Other roles that trust this provider then accept that client too, unless they test the audience.";
  return {
    label: `A single sign-on group of ${name}`,
    fields: field("Group", group, hint),
    statements: () => (group.value ? [statement()] : []),
    prepare: ["register the identity provider", register],
  };
}
