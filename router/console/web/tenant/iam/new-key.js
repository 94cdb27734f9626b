// Shows a new access key with the configuration for common clients. The secret exists only in this dialog.

import { fill, h } from "../../lib/dom.js";
import { shellCommand } from "../../lib/format.js";
import { button, codeBlock } from "../../ui/buttons.js";
import { dialog } from "../../ui/dialog.js";
import { notice } from "../../ui/states.js";

/** Clients require a region, and Bulkhead accepts any. */
const REGION = "us-east-1";

/**
 * @param {string} id
 * @param {string} secret
 * @param {string} url
 */
function snippets(id, secret, url) {
  /** @type {(values: Record<string, string>) => string[]} */
  const assignments = (values) => Object.entries(values).map(([name, value]) => `${name}=${shellCommand([value])}`);
  const variables = { AWS_ACCESS_KEY_ID: id, AWS_SECRET_ACCESS_KEY: secret, AWS_DEFAULT_REGION: REGION };
  const client = { endpoint_url: url, region_name: REGION, aws_access_key_id: id, aws_secret_access_key: secret };
  const remote = assignments({ endpoint: url, access_key_id: id, secret_access_key: secret });
  return {
    "aws-cli": [
      ...assignments({ ...variables, AWS_ENDPOINT_URL: url }).map((assignment) => `export ${assignment}`),
      "unset AWS_SESSION_TOKEN",
      'aws --endpoint-url "$AWS_ENDPOINT_URL" s3 ls',
    ],
    boto3: [
      "import boto3",
      "",
      "s3 = boto3.client(",
      '    "s3",',
      ...Object.entries(client).map(([name, value]) => `    ${name}=${JSON.stringify(value)},`),
      ")",
      'print([bucket["Name"] for bucket in s3.list_buckets()["Buckets"]])',
    ],
    rclone: [["rclone config create bulkhead s3 provider=Other", ...remote].join(" \\\n  "), "rclone lsd bulkhead:"],
  };
}

/**
 * @param {string} id
 * @param {string} secret
 * @param {string} url
 */
export function showNewKey(id, secret, url) {
  const snippet = h("div");
  const tabs = Object.entries(snippets(id, secret, url)).map(([client, lines]) => {
    function onclick() {
      for (const tab of tabs) tab.ariaPressed = String(tab.textContent === client);
      fill(snippet, codeBlock(lines.join("\n"), `${client} snippet`));
    }
    return h("button", { type: "button", onclick }, client);
  });
  tabs[0].click();
  /** @type {(label: string, text: string) => HTMLElement} */
  const value = (label, text) => h("div", { class: "field" }, h("h3", {}, label), codeBlock(text, label));
  const done = button("Done", () => element.close(), { kind: "primary" });
  const element = dialog(
    { title: "New access key", wide: true, hasSecret: true },
    notice("warn", "Copy the secret now. It cannot be shown again."),
    value("Access key ID", id),
    value("Secret access key", secret),
    h("div", { class: "segmented", role: "group", "aria-label": "Client" }, tabs),
    snippet,
    h("small", {}, "Configure other clients for path-style requests, such as with forcePathStyle in JavaScript."),
    h("small", {}, "The last line lists all buckets, which requires the permission s3:ListAllMyBuckets."),
    h("div", { class: "row submit" }, done),
  );
}
