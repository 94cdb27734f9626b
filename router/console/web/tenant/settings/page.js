// The settings of a bucket, one section at a time.

import { h } from "../../lib/dom.js";
import { href } from "../../lib/navigation.js";
import { links, stack } from "../../ui/layout.js";
import { empty } from "../../ui/states.js";
import { bucketPage } from "../bucket-page.js";
import { cors } from "./cors.js";
import { deduplication } from "./deduplication.js";
import { encryption } from "./encryption.js";
import { lifecycle } from "./lifecycle.js";
import { notifications } from "./notifications.js";
import { policy } from "./policy.js";
import { replication } from "./replication.js";
import { versioning } from "./versioning.js";

const SECTIONS = Object.entries({
  Versioning: versioning,
  Lifecycle: lifecycle,
  Policy: policy,
  CORS: cors,
  Encryption: encryption,
  Replication: replication,
  Notifications: notifications,
  Deduplication: deduplication,
});

/** @param {import("../../lib/navigation.js").Route} route */
export default function settingsPage({ params: { bucket, section }, query, signal }) {
  const prefix = query.get("prefix") ?? undefined;
  const items = SECTIONS.map(([label, render]) => ({
    label,
    render,
    href: href(["buckets", bucket, "settings", label.toLowerCase()], { prefix }),
    current: label.toLowerCase() === section,
  }));
  const content = items.find((item) => item.current)?.render({ bucket, signal }) ?? empty({ title: "No such setting" });
  const layout = h("div", { class: "bucket-settings" }, links("tabs", "Settings", items), stack(content));
  return bucketPage({ bucket, tab: "Settings", prefix }, layout);
}
