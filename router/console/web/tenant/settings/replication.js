// Replication rules, and the role that copies the objects.

import { h } from "../../lib/dom.js";
import { hasCode, isDenied } from "../../lib/errors.js";
import { randomHex } from "../../lib/hash.js";
import { href } from "../../lib/navigation.js";
import { requireSession } from "../../lib/session.js";
import { field, input } from "../../ui/forms.js";
import { card, facts } from "../../ui/layout.js";
import { load } from "../../ui/states.js";
import { runSteps } from "../editing/change.js";
import { bucketChoices, iamChoices, keyChoices, shortName } from "../editing/choices.js";
import { checkbox, exactValue, paragraphs, resourceField, sideBySide } from "../editing/controls.js";
import { iam } from "../iam/api.js";
import { TRUST_REPLICATION } from "../iam/trust.js";
import { policyText, S3_ARN } from "../policy/document.js";
import { describeFilter, prefixField } from "./filter.js";
import { ruleList } from "./rules.js";
import { edited, isEnabled, readSetting, status } from "./setting.js";

/** @import { Xml } from "../../lib/xml.js" */
/** @import { Scope, Setting } from "./setting.js" */

const REPLICA_KEY = "Destination/EncryptionConfiguration/ReplicaKmsKeyID";
const NAME_PREFIX = "console-replication-";

/** @param {Scope} scope */
export function replication(scope) {
  const content = load(async (reload) => {
    const setting = await readSetting(scope, "replication");
    const rules = setting.xml.all("Rule");
    const role = shortName(setting.xml.text("Role"));
    const list = ruleList({
      rules,
      blank: blankRule(rules),
      form: (rule) => ruleForm(scope.bucket, setting, rule),
      describe,
      save: (next) => setting.save(next.length > 0 ? { Rule: next } : null),
      reload,
      none: {
        icon: "copy",
        title: "No replication rules",
        text: "Enable versioning on both buckets, then add a rule.",
      },
    });
    return [role && facts({ Role: h("a", { href: href(["roles", role]) }, role) }), list];
  });
  const description = "Copies new objects to other buckets in the background. Existing objects are not copied.";
  return card({ title: "Replication", description }, content);
}

/**
 * All rules must use the same syntax, and have different priorities.
 * @param {Xml[]} rules
 */
function blankRule(rules) {
  const Priority = Math.max(0, ...rules.map((rule) => Number(rule.text("Priority")))) + 1;
  const syntax = rules.at(0)?.find("Prefix") ? { Prefix: "" } : { Filter: "", Priority };
  return edited(undefined, { ...syntax, ...status(true) });
}

/** @param {Xml} rule */
function describe(rule) {
  const key = rule.text(REPLICA_KEY);
  const markers = rule.find("DeleteMarkerReplication");
  return paragraphs(
    `Copies new versions of ${describeFilter(rule)} to ${shortName(rule.text("Destination/Bucket"))}.`,
    markers && (isEnabled(markers) ? "Delete markers are copied too." : "Delete markers are not copied."),
    key ? `Copies of SSE-KMS objects use the key ${shortName(key)}.` : "SSE-KMS objects are not copied.",
  );
}

/**
 * @param {string} bucket
 * @param {Setting} setting
 * @param {Xml} rule
 * @returns {import("./rules.js").RuleForm}
 */
function ruleForm(bucket, setting, rule) {
  const name = input({ required: true, value: rule.text("ID") });
  const prefix = prefixField(rule);
  const current = shortName(rule.text("Destination/Bucket"));
  const others = bucketChoices().then((choices) => choices.filter(([name]) => name !== bucket));
  const destination = resourceField("Destination bucket", others, { current, typed: "name" });
  const currentKey = rule.text(REPLICA_KEY);
  const key = resourceField("Key for SSE-KMS copies", keyChoices(), { current: currentKey, none: "Do not copy them" });
  const markers = rule.find("Filter") && checkbox(isEnabled(rule.find("DeleteMarkerReplication")));
  const enabled = checkbox(isEnabled(rule));
  const role = roleFields(bucket, setting);
  function value() {
    const criteria = edited(rule.find("SourceSelectionCriteria"), { SseKmsEncryptedObjects: status(!!key.value()) });
    return edited(rule, {
      ID: exactValue(name),
      ...status(enabled.checked),
      ...prefix.changes(),
      ...(key.value() !== currentKey && { SourceSelectionCriteria: criteria }),
      DeleteMarkerReplication: markers && status(markers.checked),
      Destination: edited(rule.find("Destination"), {
        Bucket: S3_ARN + destination.value(),
        EncryptionConfiguration: key.value() ? { ReplicaKmsKeyID: key.value() } : undefined,
      }),
    });
  }
  /** @param {Xml[]} rules */
  async function save(rules) {
    await setting.check();
    if (destination.value() !== current) await Promise.all([bucket, destination.value()].map(requireVersioning));
    await role.save(rules);
  }
  const fields = [
    sideBySide(field("Rule name", name), prefix.element),
    sideBySide(destination.element, key.element),
    role.fields,
    sideBySide(field("Enabled", enabled), markers && field("Copy delete markers", markers)),
  ];
  return { fields, value, save, missing: () => !destination.value() && "Choose a destination bucket." };
}

/** @param {string} bucket */
async function requireVersioning(bucket) {
  try {
    if (isEnabled((await readSetting({ bucket }, "versioning")).xml)) return;
  } catch (error) {
    // Another account's bucket may accept replicas without revealing its settings.
    if (isDenied(error)) return;
    throw error;
  }
  throw new Error(`Replication requires versioning. Enable it in the settings of ${bucket}.`);
}

/**
 * @param {string} bucket
 * @param {Setting} setting
 */
function roleFields(bucket, setting) {
  const current = setting.xml.text("Role");
  const hint = "All rules of this bucket use the same role.";
  const role = resourceField("Role", iamChoices("Roles"), { current, none: "Create a role", hint });
  const grants = checkbox(!current || shortName(current).startsWith(NAME_PREFIX));
  const newName = `${NAME_PREFIX}${bucket.slice(0, 35)}-${randomHex().slice(0, 8)}`;
  role.element.addEventListener("input", () => (grants.checked ||= !role.value()));
  async function create() {
    try {
      await iam("CreateRole", { RoleName: newName, AssumeRolePolicyDocument: policyText([TRUST_REPLICATION]) });
    } catch (error) {
      // The name is random, so an earlier attempt in this dialog created the role.
      if (!hasCode(error, "EntityAlreadyExists")) throw error;
    }
  }
  /** @param {Xml[]} rules */
  function save(rules) {
    const arn = role.value() || `arn:aws:iam::${requireSession("tenant").account}:role/${newName}`;
    // The present rules must keep working if the last step fails.
    const PolicyDocument = rolePolicy(bucket, [...setting.xml.all("Rule"), ...rules]);
    const policy = { RoleName: shortName(arn), PolicyName: NAME_PREFIX + bucket, PolicyDocument };
    return runSteps([
      !role.value() && [`create the role ${newName}`, create],
      grants.checked && ["set the role's permissions", () => iam("PutRolePolicy", policy)],
      ["save the rule", () => setting.save({ Role: arn, Rule: rules })],
    ]);
  }
  const effect = `Sets its inline policy ${NAME_PREFIX}${bucket}. Another account's bucket must also allow the role.`;
  return { fields: [role.element, field("Give the role the permissions it needs", grants, effect)], save };
}

/**
 * @param {string} bucket
 * @param {Xml[]} rules
 */
function rolePolicy(bucket, rules) {
  const destinations = new Set(rules.map((rule) => `${rule.text("Destination/Bucket")}/*`));
  // Each source object can have a different key.
  const useKeys = { Effect: "Allow", Action: ["kms:Decrypt", "kms:Encrypt"], Resource: "*" };
  return policyText([
    { Effect: "Allow", Action: "s3:GetObjectVersionForReplication", Resource: `${S3_ARN}${bucket}/*` },
    { Effect: "Allow", Action: ["s3:ReplicateObject", "s3:ReplicateDelete"], Resource: [...destinations] },
    ...(rules.some((rule) => rule.find(REPLICA_KEY)) ? [useKeys] : []),
  ]);
}
