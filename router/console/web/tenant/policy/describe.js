// Describes policy statements in words. Names without a translation appear as they are.

import { h } from "../../lib/dom.js";
import { badge, facts } from "../../ui/layout.js";
import { entries, joinWords } from "../editing/controls.js";
import { asList, S3_ARN } from "./document.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Names, Principal, Statement } from "./document.js" */

/** @type {Record<string, string>} */
const ACTIONS = {
  "*": "all actions",
  "admin:ReadUndoLog": "read overwritten and deleted objects",
  "iam:*": "all IAM actions",
  "s3:*": "all S3 actions",
  "s3:AbortMultipartUpload": "cancel uploads",
  "s3:DeleteObject": "delete objects",
  "s3:DeleteObjectVersion": "delete versions",
  "s3:GetObject": "read objects",
  "s3:GetObjectTagging": "read tags",
  "s3:GetObjectVersion": "read old versions",
  "s3:GetObjectVersionForReplication": "read objects for replication",
  "s3:ListAllMyBuckets": "list buckets",
  "s3:ListBucket": "list objects",
  "s3:ListBucketVersions": "list versions",
  "s3:ListMultipartUploadParts": "list uploaded parts",
  "s3:PutObject": "write objects",
  "s3:PutObjectTagging": "write tags",
  "s3:ReplicateDelete": "replicate delete markers",
  "s3:ReplicateObject": "write replicas",
  "sts:AssumeRole": "assume the role",
  "sts:AssumeRoleWithWebIdentity": "assume the role with an identity token",
  "sts:GetShareCredentials": "create share links",
};

/** @type {Record<string, string>} */
const OPERATORS = {
  ArnEquals: "is",
  ArnLike: "matches",
  Bool: "is",
  DateGreaterThan: "is after",
  DateLessThan: "is before",
  "ForAnyValue:StringEquals": "includes",
  IpAddress: "is in",
  NotIpAddress: "is not in",
  StringEquals: "is",
  StringLike: "matches",
  StringNotEquals: "is not",
  StringNotLike: "does not match",
};

/** @type {Record<string, string>} */
const KEYS = {
  "aws:SourceIp": "the client's address",
  "aws:TokenIssueTime": "the start of the session",
  "s3:prefix": "the listed prefix",
};

/**
 * @param {Statement[]} statements
 * @param {(index: number) => Child} [actions]
 */
export function statementList(statements, actions) {
  return entries(statements.map((statement, i) => ({ ...describe(statement), actions: actions?.(i) })));
}

/** @param {Statement} statement */
function describe({ Sid, Effect, Principal, NotPrincipal, Action, NotAction, Resource, NotResource, Condition = {} }) {
  const actions = joinWords(asList(Action ?? NotAction).map((action) => ACTIONS[action] ?? action));
  const resources = joinWords(asList(Resource ?? NotResource).map(describeResource));
  const conditions = Object.entries(Condition).flatMap(([operator, tests]) =>
    Object.entries(tests).map(([key, values]) => describeCondition(operator, key, values)),
  );
  const summary = h("strong", {}, NotAction ? `everything except ${actions}` : actions);
  const body = facts({
    For: NotPrincipal
      ? `everyone except ${describePrincipal(NotPrincipal)}`
      : Principal && describePrincipal(Principal),
    On: NotResource ? `everything except ${resources}` : Resource && resources,
    If: conditions.length > 0 && conditions.join(", and "),
    Name: Sid,
  });
  return { title: [badge(Effect, Effect === "Allow" ? "good" : "bad"), summary], body };
}

/** @param {Principal} principal */
export function describePrincipal(principal) {
  const names = principal === "*" ? ["*"] : Object.values(principal).flat();
  const words = names.map((name) =>
    name
      .replace(/^\*$/, "everyone")
      .replace(/^s3\.amazonaws\.com$/, "the storage service")
      .replace(/^(?:arn:aws:iam::)?(\d{12})(?::root)?$/, "account $1")
      .replace(/^arn:aws:iam::\d+:oidc-provider\//, "users of ")
      .replace(/^arn:aws:iam::(\d+):(user|role)\/(.*)/, "$2 $3 of account $1"),
  );
  return joinWords(words);
}

/** @param {string} arn */
function describeResource(arn) {
  if (arn === "*") return "all resources";
  if (!arn.startsWith(S3_ARN)) return arn;
  const path = arn.slice(S3_ARN.length);
  if (/^[^*?]+\/\*$/.test(path)) return `all objects in ${path.slice(0, -1)}`;
  if (path.includes("/")) return `objects matching ${path}`;
  return /[*?]/.test(path) ? `buckets and objects matching ${path}` : `bucket ${path}`;
}

/**
 * @param {string} operator
 * @param {string} key
 * @param {Names} values
 */
function describeCondition(operator, key, values) {
  if (`${operator} ${key} ${values}` === "Bool aws:SecureTransport false") return "the request does not use TLS";
  const quoted = [values].flat().map((value) => `"${value}"`);
  return `${KEYS[key] ?? key} ${OPERATORS[operator] ?? operator} ${joinWords(quoted, "disjunction")}`;
}
