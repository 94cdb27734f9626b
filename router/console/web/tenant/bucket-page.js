// The heading and tabs that all pages of a bucket share.

import { href } from "../lib/navigation.js";
import { links, page } from "../ui/layout.js";
import { displayName } from "./files/names.js";

/** @import { Child, Children } from "../lib/dom.js" */

const TABS = { Files: [], "Deleted files": ["deleted"], History: ["history"], Settings: ["settings", "versioning"] };

/**
 * The tabs keep the prefix, because a user may be limited to it.
 * @param {{bucket: string, tab: keyof typeof TABS, prefix?: string, description?: Child, actions?: Child}} options
 * @param {Children} children
 */
export function bucketPage({ bucket, tab, prefix, ...heading }, ...children) {
  const tabs = Object.entries(TABS).map(([label, path]) => ({
    label,
    href: href(["buckets", bucket, ...path], { prefix: prefix || undefined }),
    current: label === tab,
  }));
  const parents = [{ label: "Buckets", href: href(["buckets"]) }];
  return page({ title: bucket, parents, ...heading }, links("tabs", "Bucket", tabs), children);
}

/**
 * Returns links to the bucket's top level and to each folder of a prefix or key.
 * @param {string} bucket
 * @param {string} path
 * @param {(prefix: string) => string} [linkTo]
 */
export function folderLinks(bucket, path, linkTo = (prefix) => href(["buckets", bucket], { prefix })) {
  const names = path.split("/").slice(0, -1);
  const folders = names.map((name, i) => [displayName(name), `${names.slice(0, i + 1).join("/")}/`]);
  return [[bucket, ""], ...folders].map(([label, prefix]) => ({
    label,
    href: linkTo(prefix),
    current: prefix === path,
  }));
}
