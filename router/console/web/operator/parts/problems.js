// The problems that `bulkhead health` reports.

import { h } from "../../lib/dom.js";
import { count, dateTime } from "../../lib/format.js";
import { badge, card, facts, row, timeAgo } from "../../ui/layout.js";
import { notice, poll } from "../../ui/states.js";
import { get } from "../api.js";
import { accountLink } from "./accounts.js";
import { cellLink } from "./cells.js";
import { Pager } from "./lists.js";
import { runbookButton } from "./runbook.js";
import { capitalise, message } from "./text.js";

/** @import { Health, Problem } from "../types.js" */

/**
 * The report refreshes on its own, because a control plane without a majority still serves it.
 * @param {AbortSignal} signal
 */
export function healthReport(signal) {
  const pager = new Pager(4);
  /** @param {Health} health */
  function report({ problems, asked, at, backups, notices = [] }) {
    const description = `Checked ${asked} on ${dateTime(at)}. ${backups && `Backups: ${backups}.`}`;
    const summary =
      problems.length === 0
        ? notice("good", h("strong", {}, "No problems found. "), description)
        : card({ title: count(problems.length, "problem"), description }, pager.show(problems, problemList));
    return [summary, notices.map((text) => notice("info", `${capitalise(text)}.`))];
  }
  /** @param {Error} error */
  function failure(error) {
    const title = h("strong", {}, "The fleet's health is unknown.");
    const text = h("p", {}, title, " ", message(error.message));
    return notice("warn", h("div", { class: "heading" }, text, runbookButton("control-plane-down")));
  }
  return poll(signal, () => get("health", { signal }).then(report, failure));
}

/** @param {Problem[]} problems */
export function problemList(problems) {
  const items = problems.map(({ severity, kind, subject, what, tenants, since, help }) => {
    const level = badge(capitalise(severity), severity === "outage" ? "bad" : "warn");
    const title = row(level, h("h3", {}, subjectLink(subject)), h("small", {}, "first seen ", timeAgo(since)));
    const runbook = Object.assign(runbookButton(kind), { ariaLabel: `Runbook for ${subject}` });
    const details = facts({ Problem: message(what), Impact: message(tenants), Action: message(help) });
    return h("li", {}, h("div", { class: "heading" }, title, runbook), details);
  });
  return h("ul", { class: "problems" }, items);
}

/**
 * Links a subject such as `cell c1` or `account 123456789012` to its page.
 * @param {string} subject
 */
export function subjectLink(subject) {
  const [, account, cell] = /^(?:account (\d{12})|cell (\S+))$/.exec(subject) ?? [];
  if (account) return ["Account ", accountLink(account)];
  return cell ? ["Cell ", cellLink(cell)] : capitalise(subject);
}

/**
 * Moves and backups skip objects that no node can read, so their success alone would be misleading.
 * @param {AbortSignal} signal
 */
export function damageWarning(signal) {
  async function check() {
    const damaged = await get("damaged-objects", { signal });
    if (damaged.length === 0) return undefined;
    const text = `${count(damaged.length, "damaged object")} cannot be copied, even by a transfer that succeeds.`;
    const advice = message("List the objects with `bulkhead cell damaged`.");
    return notice("bad", h("p", {}, text, " ", advice), runbookButton("data-unreadable"));
  }
  return h("div", { class: "slot damage" }, poll(signal, check, 15_000));
}
