// An account: its usage, quotas, limits and root keys.

import { h } from "../lib/dom.js";
import { bytes, dateTime, number } from "../lib/format.js";
import { now } from "../lib/http.js";
import { href } from "../lib/navigation.js";
import { button } from "../ui/buttons.js";
import { chart } from "../ui/chart.js";
import { card, columns, facts, meter, page, row, stats } from "../ui/layout.js";
import { errorBox, load, notice } from "../ui/states.js";
import { stateButtons } from "./actions/account-state.js";
import { changeAccount } from "./actions/accounts.js";
import { actionButton } from "./actions/dialog.js";
import { backUp, moveAccount } from "./actions/transfers.js";
import { exportUsage } from "./actions/usage.js";
import { get } from "./api.js";
import { LIMITS, QUOTAS, accountBadge, latest, totals } from "./parts/accounts.js";
import { DIMENSIONS, cellLink } from "./parts/cells.js";
import { keyCard } from "./parts/keys.js";
import { undoLogFigure } from "./parts/space.js";
import { unknown, words } from "./parts/text.js";

/** @import { Account, Amounts, UsageReport } from "./types.js" */

const DAY = 86_400_000;
const DAYS_SHOWN = 30;
const formatX = new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric", timeZone: "UTC" }).format;

/** @param {import("../lib/navigation.js").Route} route */
export default async function accountPage({ params, signal }) {
  const account = await get("accounts/{id}", { id: params.account, signal });
  const query = { by: "day", from: new Date(now() - (DAYS_SHOWN - 1) * DAY).toISOString().slice(0, 10) };
  const usage = load((reload) =>
    get("accounts/{id}/usage", { id: account.account_id, query, signal }).then(
      (report) => [quotas(account, report), history(report)],
      (error) => [quotas(account), errorBox(error, reload)],
    ),
  );
  const actions = [
    actionButton("Set quota", () => changeAccount(account, "quota"), { icon: "edit" }),
    actionButton("Move", () => moveAccount(account), { icon: "move" }),
    actionButton("Back up", () => backUp(account), { icon: "archive" }),
    button("Export usage", () => exportUsage(account), { icon: "download" }),
  ];
  const parents = [{ label: "Accounts", href: href(["operator", "accounts"]) }];
  return page(
    { title: account.display_name, parents, actions },
    !account.limits_in_force && notice("warn", "The cell has not confirmed the latest quotas and limits yet."),
    usage,
    columns(details(account), limits(account, signal)),
    keyCard(account, signal),
  );
}

/**
 * @param {Account} account
 * @param {UsageReport} [report] Absent if the cell did not respond.
 */
function quotas(account, report) {
  const figures = QUOTAS.map(({ key, label, format }) => {
    const used = key === "buckets" ? account.buckets : report && latest(report, key);
    const value = used === undefined ? unknown() : format(used);
    const quota = account.quota[key];
    if (typeof quota !== "number") return { label, value, detail: "No quota" };
    return { label, value, detail: [used !== undefined && meter(label, used / quota), `Quota: ${format(quota)}`] };
  });
  const undoLog = report?.accounts[0]?.undo_log;
  return stats(undoLog ? [...figures, undoLogFigure(undoLog)] : figures);
}

/** @param {UsageReport} report */
function history(report) {
  const stored = [{ name: "Stored", points: totals(report, "bytes") }];
  const kinds = ["reads", "writes", "lists", "deletes"];
  const requests = kinds.map((kind) => ({ name: words(kind), points: totals(report, kind) }));
  const plots = [
    { label: "Storage by day", series: stored, formatY: bytes, binary: true },
    { label: "Requests by day", series: requests, formatY: number },
  ];
  return columns(plots.map((plot) => card({ title: plot.label }, chart({ ...plot, formatX, barWidth: DAY }))));
}

/** @param {Account} account */
function details(account) {
  const reserved = DIMENSIONS.flatMap(({ key, label, format }) => {
    const amount = account.reserved[key];
    return amount ? `${label}: ${format(amount)}` : [];
  });
  const audit = href(["operator", "audit"], { account: account.account_id });
  return card(
    { title: "Details", actions: h("a", { class: "button", href: audit }, "Show changes") },
    facts({
      State: accountBadge(account),
      "Restorable until": account.restorable_until && dateTime(account.restorable_until),
      "Account ID": h("code", {}, account.account_id),
      "Email address": account.email,
      Cell: cellLink(account.cell),
      Endpoint: account.endpoints?.map((url) => h("div", {}, h("code", {}, url))) ?? "None reported by the cell",
      "Allowed regions": account.regions.join(", ") || "Fleet default",
      Reserved: reserved.join(" · ") || "Nothing",
      Created: dateTime(account.created_at),
    }),
    row(stateButtons(account)),
  );
}

/**
 * @param {Account} account
 * @param {AbortSignal} signal
 */
function limits(account, signal) {
  /** @param {Amounts} [defaults] Absent if the cell's blueprint could not be read. */
  function list(defaults) {
    const values = LIMITS.map(({ key, label, format }) => {
      const limit = account.limits[key];
      if (limit) return [label, h("strong", {}, format(limit))];

      const fallback = defaults?.[key];
      return [label, [fallback ? format(fallback) : unknown(), h("small", {}, " (cell default)")]];
    });
    return facts(Object.fromEntries(values));
  }

  const content = load((reload) =>
    get("cells/{id}/blueprint", { id: account.cell, signal }).then(
      (blueprint) => list(blueprint.account_limits),
      (error) => [list(), errorBox(error, reload)],
    ),
  );
  const actions = actionButton("Set limits", () => changeAccount(account, "limits"), { icon: "edit" });
  return card({ title: "Limits", actions }, content);
}
