// Opens a folder by its path, for users who may not list the levels above it.

import { h } from "../../lib/dom.js";
import { ApiError } from "../../lib/errors.js";
import { href, navigate } from "../../lib/navigation.js";
import { formDialog } from "../../ui/dialog.js";
import { field, form, input } from "../../ui/forms.js";
import { empty } from "../../ui/states.js";

function locationForm(value = "") {
  const path = input({ required: true, placeholder: "bucket/folder/", value });
  function onSubmit() {
    const [bucket, ...folders] = path.value.replace(/^\s*(s3:\/)?\/?/, "").split("/");
    if (!bucket) throw new Error("Start the location with the name of a bucket.");
    navigate(href(["buckets", bucket.trim()], { prefix: folders.join("/") || undefined }));
  }
  const control = field("Location", path, "A bucket, or the path of a folder with a slash at the end.");
  return { options: { submit: "Open", onSubmit }, control };
}

export function openLocation() {
  const { options, control } = locationForm();
  formDialog({ title: "Open a location", ...options }, control);
}

/**
 * Takes the place of a list that the user may not read.
 * @param {{title: string, denial: unknown, path?: string}} state
 */
export function restricted({ title, denial, path }) {
  const { options, control } = locationForm(path);
  const reason = denial instanceof ApiError && `Access denied. Why: ${denial.explanation ?? denial.message}`;
  const action = h("div", { class: "stack location-form" }, form(options, control), h("small", {}, reason));
  return empty({ icon: "lock", title, text: "If you have access to a specific location, open it here.", action });
}
