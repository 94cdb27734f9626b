// Creates and deletes buckets.

import { s3 } from "../../lib/aws.js";
import { h } from "../../lib/dom.js";
import { hasCode, isDenied, unlessAbsent } from "../../lib/errors.js";
import { href, navigate } from "../../lib/navigation.js";
import { toXml } from "../../lib/xml.js";
import { formDialog } from "../../ui/dialog.js";
import { field, input } from "../../ui/forms.js";
import { showError, toast } from "../../ui/states.js";
import { runDeletion } from "./delete-dialogs.js";
import { allVersions } from "./deletion.js";

const NAME_RULE = "Use 3 to 63 lower-case letters, digits, hyphens and dots. Start and end with a letter or digit.";

export function createBucket() {
  const name = input({ required: true, pattern: "[a-z0-9][a-z0-9.\\-]{1,61}[a-z0-9]", title: NAME_RULE });
  const versioning = input({ type: "checkbox" });
  const lock = input({ type: "checkbox" });
  lock.onchange = () => {
    versioning.disabled = lock.checked;
    versioning.checked ||= lock.checked;
  };
  async function onSubmit() {
    const bucket = name.value;
    const existed = await exists(bucket);
    await s3({ method: "PUT", bucket, headers: lock.checked ? { "x-amz-bucket-object-lock-enabled": "true" } : {} });
    // In us-east-1, the request succeeds without effect if the account already owns the bucket.
    if (existed) throw new Error(`This account already has a bucket named ${bucket}.`);
    try {
      const body = toXml("VersioningConfiguration", { Status: "Enabled" });
      if (versioning.checked && !lock.checked) await s3({ method: "PUT", bucket, query: { versioning: "" }, body });
      toast(`Created bucket ${bucket}.`);
    } catch (error) {
      showError(new Error(`Bucket ${bucket} was created, but enabling versioning failed. Check its settings.`));
      showError(error);
    }
    navigate(href(["buckets", bucket]));
  }
  formDialog(
    { title: "Create a bucket", submit: "Create bucket", onSubmit },
    field("Bucket name", name, NAME_RULE),
    field("Versioning", versioning, "Keep the earlier versions of files that are replaced or deleted."),
    field("Object lock", lock, "Allow retention periods and legal holds. Requires versioning, and is permanent."),
  );
}

/**
 * The server reports a missing bucket before it checks permissions.
 * @param {string} bucket
 */
async function exists(bucket) {
  try {
    return Boolean(await unlessAbsent(s3({ method: "HEAD", bucket }), "NotFound"));
  } catch (error) {
    if (isDenied(error)) return true;
    throw error;
  }
}

/**
 * @param {string} bucket
 * @param {() => unknown} onChange
 */
export function deleteBucket(bucket, onChange) {
  const withContents = input({ type: "checkbox" });
  async function finish() {
    await s3({ method: "DELETE", bucket });
    toast(`Deleted bucket ${bucket}.`);
  }
  async function onSubmit() {
    try {
      // This comes first, so that a user who may not delete the bucket does not empty it.
      await finish();
      onChange();
    } catch (error) {
      if (!hasCode(error, "BucketNotEmpty") || !withContents.checked || !withContents.isConnected) throw error;
      void runDeletion(bucket, allVersions(bucket), finish).then(onChange);
    }
  }
  formDialog(
    { title: `Delete bucket ${bucket}`, submit: "Delete bucket", confirmName: bucket, onSubmit },
    h("p", {}, "This deletes the bucket, its settings and its unfinished uploads, and releases its name."),
    field("Also delete all files and their versions", withContents, "Otherwise, the bucket must be empty."),
  );
}
