// The pages of the console. Each one is loaded when it is first opened.

/** @import { Route } from "./lib/navigation.js" */
/** @typedef {() => Promise<{default: (route: Route) => Node | Promise<Node>}>} PageLoader */

/** @type {Record<string, PageLoader>} */
const PAGES = {
  "sign-in": () => import("./sign-in/page.js"),

  buckets: () => import("./tenant/files/buckets.js"),
  "buckets/:bucket": () => import("./tenant/files/browser.js"),
  "buckets/:bucket/object": () => import("./tenant/objects/page.js"),
  "buckets/:bucket/deleted": () => import("./tenant/history/deleted.js"),
  "buckets/:bucket/history": () => import("./tenant/history/page.js"),
  "buckets/:bucket/settings/:section": () => import("./tenant/settings/page.js"),
  queues: () => import("./tenant/queues/list.js"),
  "queues/:queue": () => import("./tenant/queues/queue.js"),
  usage: () => import("./tenant/usage.js"),
  users: () => import("./tenant/iam/users.js"),
  "users/:user": () => import("./tenant/iam/user.js"),
  "users/groups/:group": () => import("./tenant/iam/group.js"),
  roles: () => import("./tenant/iam/roles.js"),
  "roles/:role": () => import("./tenant/iam/role.js"),
  policies: () => import("./tenant/iam/policies.js"),
  "policies/:arn": () => import("./tenant/iam/policy.js"),
  keys: () => import("./tenant/iam/own-keys.js"),

  "operator/fleet": () => import("./operator/fleet.js"),
  "operator/fleet/:cell": () => import("./operator/cell.js"),
  "operator/fleet/:cell/certification": () => import("./operator/certification.js"),
  "operator/hosts": () => import("./operator/hosts.js"),
  "operator/accounts": () => import("./operator/accounts.js"),
  "operator/accounts/:account": () => import("./operator/account.js"),
  "operator/moves": () => import("./operator/moves.js"),
  "operator/backups": () => import("./operator/backups.js"),
  "operator/standbys": () => import("./operator/standbys.js"),
  "operator/rollout": () => import("./operator/rollout.js"),
  "operator/budgets": () => import("./operator/budgets.js"),
  "operator/audit": () => import("./operator/audit.js"),
};

/** @param {string} path */
export function findPage(path) {
  for (const [pattern, load] of Object.entries(PAGES)) {
    const match = new RegExp(`^${pattern.replace(/:(\w+)/g, "(?<$1>[^/]+)")}$`).exec(path);
    if (!match) continue;
    const params = Object.entries(match.groups ?? {}).map(([name, value]) => [name, decodeURIComponent(value)]);
    return { load, params: Object.fromEntries(params) };
  }
  return undefined;
}
