// The list of accounts.

import { fill, h } from "../lib/dom.js";
import { bytes, number } from "../lib/format.js";
import { href, navigate } from "../lib/navigation.js";
import { button } from "../ui/buttons.js";
import { form, input } from "../ui/forms.js";
import { card, meter, page, timeAgo } from "../ui/layout.js";
import { empty } from "../ui/states.js";
import { pagedTable } from "../ui/table.js";
import { createAccount } from "./actions/accounts.js";
import { actionButton } from "./actions/dialog.js";
import { exportUsage } from "./actions/usage.js";
import { get } from "./api.js";
import { accountBadge, latest } from "./parts/accounts.js";
import { cellLink } from "./parts/cells.js";
import { detailed, unknown } from "./parts/text.js";

/** @import { Account } from "./types.js" */

const PAGE_SIZE = 20;

/** @param {import("../lib/navigation.js").Route} route */
export default function accounts({ query, signal }) {
  const search = query.get("search") || undefined;
  /** @param {string | undefined} after */
  async function fetchPage(after) {
    const found = await get("accounts", { query: { after, search, limit: PAGE_SIZE + 1 }, signal });
    const next = found.length > PAGE_SIZE ? found[PAGE_SIZE - 1].account_id : undefined;
    return { rows: found.slice(0, PAGE_SIZE), next };
  }
  const list = pagedTable(fetchPage, {
    label: "Accounts",
    empty: search
      ? empty({ title: "No matching accounts", text: "Enter part of a name or email address, or a whole ID or cell." })
      : empty({ title: "No accounts yet", text: "Create an account for each tenant.", icon: "user" }),
    columns: [
      { title: "Account", kind: "text", cell: identity },
      { title: "ID", optional: true, cell: (account) => h("code", {}, account.account_id) },
      { title: "State", cell: accountBadge },
      { title: "Cell", cell: (account) => cellLink(account.cell) },
      { title: "Storage", cell: (account) => storage(account, signal) },
      { title: "Buckets", kind: "number", optional: true, cell: (account) => number(account.buckets) },
      { title: "Created", kind: "number", optional: true, cell: (account) => timeAgo(account.created_at) },
    ],
  });
  const text = input({ type: "search", value: search, placeholder: "Name, email address, ID or cell" });
  Object.assign(text, { ariaLabel: "Search accounts", autofocus: query.has("search") });
  const onSubmit = () => navigate(href(["operator", "accounts"], { search: text.value.trim() }));
  const filters = h("div", { class: "list-filters" }, form({ submit: "Search", onSubmit }, text));
  const actions = [
    button("Export usage", () => exportUsage(), { icon: "download" }),
    actionButton("Create account", () => createAccount(list.reload), { icon: "plus", kind: "primary" }),
  ];
  return page({ title: "Accounts", actions }, card({}, filters, list));
}

/** @param {Account} account */
function identity({ account_id: id, display_name: name, email }) {
  return detailed(h("a", { href: href(["operator", "accounts", id]) }, name), email);
}

/**
 * Usage comes from the account's cell, so the list does not wait for it.
 * @param {Account} account
 * @param {AbortSignal} signal
 */
function storage({ account_id: id, quota: { bytes: quota } }, signal) {
  const element = h("div", { "aria-busy": true }, "…");
  /** @param {number} used */
  const describe = (used) => [
    bytes(used),
    typeof quota === "number" && [h("small", {}, ` of ${bytes(quota)}`), meter("Share of the quota", used / quota)],
  ];
  void get("accounts/{id}/usage", { id, signal })
    .then((report) => fill(element, describe(latest(report, "bytes"))))
    .catch((error) => fill(element, unknown(error.message)))
    .finally(() => (element.ariaBusy = null));
  return element;
}
