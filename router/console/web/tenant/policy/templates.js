// Ready-made statements for bucket policies and permission policies.

import { queryApi } from "../../lib/aws.js";
import { requireSession } from "../../lib/session.js";
import { field, input, select } from "../../ui/forms.js";
import { notice } from "../../ui/states.js";
import { bucketChoices, iamChoices, shortName } from "../editing/choices.js";
import { resourceField, sideBySide } from "../editing/controls.js";
import { policyText, S3_ARN } from "./document.js";

/** @import { Statement } from "./document.js" */
/** @import { Template } from "./editor.js" */

const LIST = ["s3:ListBucket", "s3:ListBucketVersions"];
const READ = ["s3:GetObject", "s3:GetObjectVersion", "s3:GetObjectTagging"];
const WRITE = ["s3:PutObject", "s3:AbortMultipartUpload"];
/** @type {Record<string, string[]>} */
const LEVELS = {
  Read: READ,
  "Read, write and delete": [...READ, ...WRITE, "s3:PutObjectTagging", "s3:DeleteObject"],
  "Write only": WRITE,
};
const KEY_ACTIONS = ["ListAccessKeys", "GetAccessKeyLastUsed", "CreateAccessKey", "UpdateAccessKey", "DeleteAccessKey"];

export const SHARE_LINKS = { Effect: "Allow", Action: "sts:GetShareCredentials", Resource: "*" };
const LIST_BUCKETS = { Effect: "Allow", Action: "s3:ListAllMyBuckets", Resource: "*" };
const LIST_BUCKETS_POLICY = "console-list-buckets";

/** @param {string} [detail] */
function bucketListField(detail = "") {
  const box = input({ type: "checkbox", checked: true });
  const hint = `The console's first page needs this. It reveals the names of the account's buckets. ${detail}`;
  return { element: field("Show the list of buckets", box, hint), isChecked: () => box.checked };
}

/**
 * A bucket policy cannot allow listing buckets, so the user or role needs a policy of its own.
 * @param {"User" | "Role"} kind
 * @param {string} arn
 */
async function allowListingBuckets(kind, arn) {
  // This account may have a user or role with the same name as one in another account.
  if (!arn.startsWith(`arn:aws:iam::${requireSession("tenant").account}:${kind.toLowerCase()}/`)) return;

  const policy = { PolicyName: LIST_BUCKETS_POLICY, PolicyDocument: policyText([LIST_BUCKETS]) };
  await queryApi("iam", `Put${kind}Policy`, { [`${kind}Name`]: shortName(arn), ...policy });
}

function folderField() {
  const folder = input({ pattern: "[^*?]*", title: "A folder name without * or ?" });
  return {
    element: field("Folder", folder, "Leave empty for the whole bucket."),
    // Without the slash, access to `reports` would include `reports-private`.
    pattern: () => `${folder.value.replace(/[^/]$/, "$&/")}*`,
  };
}

function folderAccess() {
  const folder = folderField();
  const level = select(Object.keys(LEVELS));
  /** @type {(bucket: string) => Statement[]} */
  const statements = (bucket) => {
    const pattern = folder.pattern();
    const objects = { Effect: "Allow", Action: LEVELS[level.value], Resource: `${S3_ARN}${bucket}/${pattern}` };
    if (objects.Action === WRITE) return [objects];
    const Condition = pattern === "*" ? undefined : { StringLike: { "s3:prefix": pattern } };
    return [objects, { Effect: "Allow", Action: LIST, Resource: S3_ARN + bucket, Condition }];
  };
  return { element: sideBySide(folder.element, field("Access", level)), statements };
}

/** @returns {Template[]} */
export function permissionTemplates() {
  const bucket = resourceField("Bucket", bucketChoices(), { typed: "name" });
  const access = folderAccess();
  const bucketList = bucketListField();
  const users = `arn:aws:iam::${requireSession("tenant").account}:user`;
  const self = [`${users}/\${aws:username}`, `${users}/*/\${aws:username}`];
  return [
    {
      label: "Access to a bucket or folder",
      fields: [bucket.element, access.element, bucketList.element],
      statements: () =>
        bucket.value() ? [...access.statements(bucket.value()), ...(bucketList.isChecked() ? [LIST_BUCKETS] : [])] : [],
    },
    { label: "List all buckets", statements: () => [LIST_BUCKETS] },
    { label: "Create share links", statements: () => [SHARE_LINKS] },
    {
      label: "Manage own access keys",
      statements: () => [{ Effect: "Allow", Action: KEY_ACTIONS.map((name) => `iam:${name}`), Resource: self }],
    },
  ];
}

/**
 * @param {string} bucket
 * @returns {Template[]}
 */
export function bucketTemplates(bucket) {
  const arn = S3_ARN + bucket;
  const account = input({ required: true, pattern: "\\d{12}", inputmode: "numeric" });
  const accountField = { element: field("Account ID", account, "Twelve digits."), value: () => account.value };
  const folder = folderField();
  /** @type {(label: string, grantee: typeof accountField) => Template} */
  const grant = (label, { element, value }) => {
    const access = folderAccess();
    const granted = () => access.statements(bucket).map((statement) => ({ ...statement, Principal: { AWS: value() } }));
    return { label, fields: [element, access.element], statements: () => (value() ? granted() : []) };
  };
  /** @type {(kind: "User" | "Role") => Template} */
  const grantToIdentity = (kind) => {
    const grantee = resourceField(kind, iamChoices(`${kind}s`));
    const bucketList = bucketListField(`This adds the inline policy ${LIST_BUCKETS_POLICY}.`);
    const template = grant(`Give a ${kind.toLowerCase()} access`, grantee);
    return {
      ...template,
      fields: [template.fields, bucketList.element],
      get prepare() {
        /** @type {import("../editing/change.js").Step} */
        const step = ["allow listing buckets", () => allowListingBuckets(kind, grantee.value())];
        return bucketList.isChecked() ? step : undefined;
      },
    };
  };
  const Condition = { Bool: { "aws:SecureTransport": "false" } };
  return [
    grantToIdentity("User"),
    grantToIdentity("Role"),
    grant("Give another account access", accountField),
    {
      label: "Let everyone download",
      fields: folder.element,
      statements: () => [
        { Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource: `${arn}/${folder.pattern()}` },
      ],
    },
    {
      label: "Require TLS",
      fields: location.protocol === "http:" && notice("warn", "This console does not use TLS, so it will lose access."),
      statements: () => [{ Effect: "Deny", Principal: "*", Action: "s3:*", Resource: [arn, `${arn}/*`], Condition }],
    },
  ];
}
