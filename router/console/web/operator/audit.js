// The audit log: changes made by operators and by tenants, newest first. Filters are part of the address.

import { fill, h } from "../lib/dom.js";
import { dateTime } from "../lib/format.js";
import { href, navigate } from "../lib/navigation.js";
import { button } from "../ui/buttons.js";
import { dialog } from "../ui/dialog.js";
import { field, form, input } from "../ui/forms.js";
import { badge, card, facts, links, page } from "../ui/layout.js";
import { empty, notice } from "../ui/states.js";
import { pagedTable, table } from "../ui/table.js";
import { get } from "./api.js";
import { accountLink } from "./parts/accounts.js";
import { subjectLink } from "./parts/problems.js";
import { capitalise, detailed, message, words } from "./parts/text.js";

/** @import { AuditEntry, TenantChange } from "./types.js" */
/** @typedef {Record<string, string | undefined>} Filters */

const PAGE_SIZE = 25;
const FILTERS = [
  { name: "who", label: "Who", type: "text" },
  { name: "what", label: "Action", type: "text" },
  { name: "account", label: "Account", type: "text" },
  { name: "from", label: "From", type: "datetime-local" },
  { name: "to", label: "Before", type: "datetime-local" },
];

/** @param {import("../lib/navigation.js").Route} route */
export default function audit({ query, signal }) {
  const by = query.get("by") === "tenants" ? "tenants" : "operators";
  const entered = Object.fromEntries(FILTERS.map(({ name }) => [name, query.get(name) || undefined]));
  const tabs = ["operators", "tenants"].map((name) => ({
    label: words(name),
    href: href(["operator", "audit"], { ...entered, by: name }),
    current: name === by,
  }));
  const controls = FILTERS.map(({ name, type }) => input({ name, type, value: entered[name] }));
  function onSubmit() {
    const values = Object.fromEntries(controls.map(({ name, value }) => [name, value.trim() || undefined]));
    navigate(href(["operator", "audit"], { ...values, by }));
  }
  const fields = FILTERS.map(({ label }, i) => field(label, controls[i]));
  const filters = { ...entered, from: utc(entered.from), to: utc(entered.to) };
  const list = by === "tenants" ? tenantChanges(filters, signal) : operatorChanges(filters, signal);
  const search = h("div", { class: "list-filters" }, form({ submit: "Filter", onSubmit }, fields));
  return page({ title: "Audit log" }, links("tabs", "Changes by", tabs), card({}, search, list));
}

/** @param {string | number | null | undefined} time */
function utc(time) {
  return time ? new Date(time).toISOString() : undefined;
}

/**
 * @param {Filters} filters
 * @param {AbortSignal} signal
 */
function operatorChanges(filters, signal) {
  /** @param {string | undefined} before */
  async function fetchPage(before) {
    const query = { ...filters, before, newest_first: true, limit: PAGE_SIZE + 1 };
    const found = await get("audit", { query, signal });
    const next = found.length > PAGE_SIZE ? String(found[PAGE_SIZE - 1].sequence) : undefined;
    return { rows: found.slice(0, PAGE_SIZE), next };
  }
  const text = '"Who" must be a whole name: that of a token, "sso:" and a person\'s name, or "control-plane".';
  return pagedTable(fetchPage, {
    label: "Changes by operators",
    empty: empty({ title: "No matching changes", text }),
    columns: [
      { title: "Time", kind: "text", cell: ({ at }) => dateTime(at) },
      { title: "Action", kind: "text", cell: actionName },
      { title: "Who", cell: ({ who }) => who },
      { title: "Target", kind: "text", cell: ({ target }) => subjectLink(target) },
      { title: "Details", kind: "actions", cell: (entry) => button("Details", () => showEntry(entry)) },
    ],
  });
}

/** @param {AuditEntry} entry */
function actionName({ command }) {
  return capitalise(command.replace(/^\(|\)$/g, "").replace(/\B[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`));
}

/** @param {AuditEntry} entry */
function showEntry(entry) {
  const [before, after] = [fieldsOf(entry.before), fieldsOf(entry.after)];
  const names = [...new Set([...before.keys(), ...after.keys()])];
  const changed = names.filter((name) => before.get(name) !== after.get(name));
  dialog(
    { title: actionName(entry), wide: true },
    facts({ Time: dateTime(entry.at), Who: entry.who, Target: subjectLink(entry.target), Entry: entry.sequence }),
    table(changed, {
      label: "Changed fields",
      empty: h("p", { class: "muted" }, "This entry records no changed fields."),
      columns: [
        { title: "Field", kind: "text", cell: (name) => name || "Record" },
        { title: "Before", kind: "text", cell: (name) => before.get(name) ?? "Not set" },
        { title: "After", kind: "text", cell: (name) => after.get(name) ?? "Not set" },
      ],
    }),
  );
}

/**
 * A record that is not valid JSON is shown as it is.
 * @param {string | null} record
 */
function fieldsOf(record) {
  try {
    return new Map(flatten(JSON.parse(record ?? "null")));
  } catch {
    return new Map(flatten(record));
  }
}

/**
 * @param {unknown} value
 * @param {string[]} path
 * @returns {[name: string, value: string][]}
 */
function flatten(value, path = []) {
  if (typeof value !== "object") return [[words(path.join(" › ")), String(value)]];
  return Object.entries(value ?? {}).flatMap(([name, inner]) => flatten(inner, [...path, name]));
}

/**
 * @param {Filters} filters
 * @param {AbortSignal} signal
 */
function tenantChanges(filters, signal) {
  const warning = h("div", { class: "slot" });
  /** @param {string | undefined} to */
  async function fetchPage(to = filters.to) {
    const found = await get("audit/requests", { query: { ...filters, to }, signal });
    const gaps = found.gaps.map((gap) => h("p", {}, message(gap)));
    fill(warning, gaps.length > 0 && notice("warn", h("strong", {}, "Some changes may be missing."), gaps));
    // The cursor is a time, so changes of the same millisecond stay on one page.
    const oldest = found.changes.at(-PAGE_SIZE)?.at ?? 0;
    const rows = found.changes.filter(({ at }) => at >= oldest).reverse();
    return { rows, next: utc(rows.length < found.changes.length ? oldest : found.more_before) };
  }
  /** @param {TenantChange} change */
  const caller = ({ who, account, person, address }) => {
    // A caller from another account keeps its whole ARN.
    const name = who.includes(`:${account}:`) ? who.split(":").at(-1) : who;

    return detailed(name, [person, address].filter(Boolean).join(" · "));
  };
  /** @param {TenantChange} change */
  const outcome = ({ action, uncertain }) => detailed(action, uncertain && badge("Outcome unknown", "warn"));
  const list = pagedTable(fetchPage, {
    label: "Changes by tenants",
    empty: empty({ title: "No matching changes", text: "Try a longer period or fewer filters." }),
    columns: [
      { title: "Time", kind: "text", cell: ({ at }) => dateTime(at) },
      { title: "Action", kind: "text", cell: outcome },
      { title: "Account", kind: "text", cell: ({ account }) => accountLink(account) },
      { title: "Who", kind: "text", cell: caller },
      { title: "Target", kind: "text", cell: ({ target, object }) => detailed(target, object) },
    ],
  });
  return [warning, list];
}
