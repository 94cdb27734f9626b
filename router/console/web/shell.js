// The sidebar: navigation, the signed-in identity, and the colour theme.

import { queryApi } from "./lib/aws.js";
import { config } from "./lib/config.js";
import { controlPlane } from "./lib/control-plane.js";
import { h } from "./lib/dom.js";
import { session, signOut } from "./lib/session.js";
import { iconButton } from "./ui/buttons.js";
import { formDialog } from "./ui/dialog.js";
import { icon } from "./ui/icons.js";

/** @import { Area } from "./lib/session.js" */

/** @type {Record<Area, Record<string, [path: string, label: string, icon: import("./ui/icons.js").IconName][]>>} */
const MENUS = {
  tenant: {
    Storage: [
      ["buckets", "Buckets", "bucket"],
      ["queues", "Queues", "queue"],
      ["usage", "Usage", "chart"],
    ],
    Access: [
      ["users", "Users", "user"],
      ["roles", "Roles", "badge"],
      ["policies", "Policies", "shield"],
      ["keys", "Access keys", "key"],
    ],
  },
  operator: {
    Overview: [
      ["operator/fleet", "Fleet", "grid"],
      ["operator/hosts", "Hosts and disks", "server"],
      ["operator/accounts", "Accounts", "user"],
      ["operator/budgets", "Error budgets", "pulse"],
      ["operator/audit", "Audit log", "list"],
    ],
    Operations: [
      ["operator/moves", "Moves and drains", "move"],
      ["operator/backups", "Backups", "archive"],
      ["operator/standbys", "Standbys", "copy"],
      ["operator/rollout", "Rollout", "layers"],
    ],
  },
};

/**
 * @param {Area} area
 * @param {string} currentPath
 */
export function sidebar(area, currentPath) {
  const links = Object.entries(MENUS[area]).map(([heading, items]) => [
    h("p", {}, heading),
    items.map(([path, label, name]) =>
      h("a", { href: `#/${path}`, "aria-current": currentPath.startsWith(path) }, icon(name), label),
    ),
  ]);
  const areas = h(
    "div",
    { class: "segmented" },
    h("a", { href: "#/buckets", "aria-current": area === "tenant" }, "Tenant"),
    h("a", { href: "#/operator/fleet", "aria-current": area === "operator" }, "Operator"),
  );
  const toggle = iconButton("menu", "Menu", () => {
    toggle.ariaExpanded = String(element.classList.toggle("open"));
  });
  toggle.ariaExpanded = "false";
  const brand = h("div", { class: "brand" }, h("img", { src: "/assets/icon.svg", alt: "" }), "Bulkhead", toggle);
  const navigation = h("nav", { "aria-label": "Main" }, config.operators && areas, links);
  const element = h("header", { class: "sidebar" }, brand, navigation, identity(area));
  return element;
}

/** @param {Area} area */
function identity(area) {
  const [tenant, operator] = [session("tenant"), session("operator")];
  const [name, detail] =
    area === "tenant"
      ? [tenant?.arn.split(/[:/]/).at(-1), tenant?.account]
      : [operator?.name, `Role: ${operator?.role}`];
  return h(
    "div",
    { class: "identity" },
    h("div", { title: area === "tenant" ? tenant?.arn : name }, h("strong", {}, name), h("small", {}, detail)),
    iconButton("contrast", "Switch between light and dark", toggleTheme),
    iconButton("exit", "Sign out", revokeAndSignOut),
  );
}

async function revokeAndSignOut() {
  const options = { signal: AbortSignal.timeout(10_000) };
  const [tenant, operator] = await Promise.allSettled([
    session("tenant") && queryApi("sts", "RevokeSession", {}, options),
    session("operator") && controlPlane("POST", "/v1/sessions/sign-out", options),
  ]);
  // A session that had already ended is forgotten by now.
  for (const result of [session("tenant") && tenant, session("operator") && operator]) {
    if (result?.status === "rejected") {
      const text = `The session could not be revoked, so it stays valid until it expires. ${result.reason}`;
      formDialog({ title: "Sign out", submit: "Sign out anyway", onSubmit: async () => signOut() }, h("p", {}, text));
      return;
    }
  }
  signOut();
}

export function applyTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem("theme") ?? "";
}

/** Choosing the system's theme makes the console follow the system again. */
function toggleTheme() {
  const opposite = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  if (localStorage.getItem("theme") === opposite) localStorage.removeItem("theme");
  else localStorage.setItem("theme", opposite);
  applyTheme();
}
