// The bucket policy and the public access block.

import { h } from "../../lib/dom.js";
import { button } from "../../ui/buttons.js";
import { badge, card, row } from "../../ui/layout.js";
import { load, notice } from "../../ui/states.js";
import { changeDialog } from "../editing/change.js";
import { checkboxes, paragraphs, sideBySide } from "../editing/controls.js";
import { allowsEveryone, statementsOf } from "../policy/document.js";
import { policyEditor } from "../policy/editor.js";
import { bucketTemplates } from "../policy/templates.js";
import { readSetting } from "./setting.js";

/** @import { Scope, Setting } from "./setting.js" */

const BLOCKS = {
  BlockPublicPolicy: "Reject public policies",
  RestrictPublicBuckets: "Ignore public policies",
  BlockPublicAcls: "Reject public ACLs",
  IgnorePublicAcls: "Ignore public ACLs",
};

/** @param {Scope} scope */
export function policy(scope) {
  const { bucket } = scope;
  const banner = load(() => publicWarning(scope));
  const statements = load(async (reload) => {
    const { text, save } = await readSetting(scope, "policy");
    const warning = "This change can give more access to everyone who can reach the service, without signing in.";
    const editor = policyEditor({
      text,
      isOptional: true,
      save: (next) => save(next || null),
      reload: () => Promise.all([reload(), banner.reload()]),
      templates: () => bucketTemplates(bucket),
      risk: (next) => addsPublicAccess(text, next) && { name: bucket, warning },
    });
    return [paragraphs(!text && "This bucket has no policy."), editor];
  });
  const block = load(async (reload) => {
    const setting = await readSetting(scope, "publicAccessBlock");
    return accessBlock(bucket, setting, () => Promise.all([reload(), banner.reload()]));
  });
  const description = "Applies together with the policies of users and roles. A Deny overrides every Allow.";
  return [
    banner,
    card({ title: "Bucket policy", description }, statements),
    card({ title: "Public access block", description: "Prevents the bucket from becoming public by mistake." }, block),
  ];
}

/** @param {Scope} scope */
async function publicWarning(scope) {
  if ((await readSetting(scope, "policyStatus")).xml.text("IsPublic") !== "true") return undefined;
  if ((await readSetting(scope, "publicAccessBlock")).xml.text("RestrictPublicBuckets") === "true") {
    return notice("info", "The policy is public, so the public access block denies everyone outside your account.");
  }
  const effect = paragraphs("Anyone who can reach the service has the access that the policy gives to everyone.");
  return notice("warn", h("strong", {}, "This bucket is public"), effect);
}

/**
 * Whether the change adds an Allow for everyone, or removes a Deny that may have limited one.
 * @param {string} before
 * @param {string} after
 */
function addsPublicAccess(before, after) {
  /** @type {(text: string, other: string) => import("../policy/document.js").Statement[]} */
  const onlyIn = (text, other) => {
    const known = statementsOf(other).map((statement) => JSON.stringify(statement));
    return statementsOf(text).filter((statement) => !known.includes(JSON.stringify(statement)));
  };
  try {
    const removesDeny = onlyIn(before, after).some(({ Effect }) => Effect === "Deny");
    return (removesDeny ? statementsOf(after) : onlyIn(after, before)).some(allowsEveryone);
  } catch {
    // The text is not a policy. The server rejects it and reports why.
    return false;
  }
}

/**
 * @param {string} bucket
 * @param {Setting} setting
 * @param {() => unknown} after
 */
function accessBlock(bucket, { xml, save }, after) {
  const names = Object.keys(BLOCKS);
  const active = names.filter((name) => xml.text(name) === "true");
  function edit() {
    const { element, values } = checkboxes("Protections", BLOCKS, active);
    const warning = "Without these protections, a policy or ACL can make objects public, even if it exists already.";
    const risk = () => active.some((name) => !values().includes(name)) && { name: bucket, warning };
    const apply = () => save(Object.fromEntries(names.map((name) => [name, values().includes(name)])));
    const labels = { title: "Public access block", submit: "Save", done: "Saved the public access block." };
    changeDialog({ ...labels, apply, after, risk }, element);
  }
  const states = Object.entries(BLOCKS).map(([name, label]) =>
    row(active.includes(name) ? badge("On", "good") : badge("Off", "warn"), label),
  );
  return [sideBySide(states), row(button("Change protections", edit))];
}
