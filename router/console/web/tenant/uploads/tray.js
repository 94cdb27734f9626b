// Shows the upload queue on every page. Buttons stay in place during updates, so they keep the keyboard focus.

import { fill, h } from "../../lib/dom.js";
import { bytes, count, number } from "../../lib/format.js";
import { button, iconButton } from "../../ui/buttons.js";
import { progress, row } from "../../ui/layout.js";
import { errorBox, notice } from "../../ui/states.js";
import { displayName, fileIcon } from "../files/names.js";
import { queue } from "./queue.js";

/** @import { Upload } from "./upload.js" */

const ROWS_MAX = 30;
const RENDER_DELAY_MS = 150;

class UploadTray extends HTMLElement {
  #title = h("strong", { role: "status" });
  #summary = h("div");
  #list = h("ul", { tabindex: 0, "aria-label": "Upload list" });
  #more = h("small");
  #offline = notice("warn", "The server cannot be reached. The parts that were uploaded are kept.");
  /** @type {Upload[]} "Replace all" applies only to the conflicts that the tray has reported. */
  #conflicts = [];
  #buttons = {
    replace: button("Replace all", () => queue.replace(this.#conflicts)),
    skip: button("Skip all", () => queue.cancel(this.#conflicts)),
    retry: button("Retry all", () => queue.retry([...queue.uploads.failed])),
    pause: button("Pause", () => queue.pause(), { icon: "pause" }),
    resume: button("Resume", () => queue.resume(), { icon: "play", kind: "primary" }),
    cancel: button("Cancel all", () => queue.cancel(queue.unfinished), { kind: "quiet" }),
  };
  #close = iconButton("close", "Close uploads", () => queue.unfinished.length === 0 && queue.clear());
  #footer = row(Object.values(this.#buttons));
  /** @type {Map<Upload, ReturnType<typeof uploadRow>>} */
  #rows = new Map();
  #timer = 0;

  connectedCallback() {
    const body = h("div", { class: "tray-body" }, this.#offline, this.#list, this.#more, this.#footer);
    const toggle = iconButton("chevron", "Upload details", () => {
      body.hidden = !body.hidden;
      toggle.ariaExpanded = String(!body.hidden);
    });
    toggle.ariaExpanded = "true";
    Object.assign(this, { role: "region", ariaLabel: "Uploads", tabIndex: -1, hidden: true });
    fill(this, h("div", { class: "tray-head" }, row(this.#title, toggle, this.#close), this.#summary), body);
    queue.watch(() => (this.#timer ||= setTimeout(() => this.#render(), RENDER_DELAY_MS)));
  }

  #render() {
    this.#timer = 0;
    const { all, unfinished, uploads, isSignedIn, pausedBy } = queue;
    const focused = this.querySelector(":focus");
    const isActive = uploads.running.size + uploads.waiting.size > 0;
    const title = headline(isActive);
    this.hidden = (isSignedIn ? all : unfinished).length === 0;
    if (this.#title.textContent !== title) fill(this.#title, title);
    fill(this.#summary, summary());
    this.#conflicts = [...uploads.conflict];
    this.#offline.hidden = !isActive || pausedBy !== "network";
    this.#close.hidden = unfinished.length > 0;
    this.#footer.hidden = !isSignedIn || unfinished.length === 0;
    this.#buttons.replace.hidden = this.#buttons.skip.hidden = uploads.conflict.size < 2;
    this.#buttons.retry.hidden = uploads.failed.size < 2;
    this.#buttons.pause.hidden = !isActive || Boolean(pausedBy);
    this.#buttons.resume.hidden = !isActive || !pausedBy;
    // Another user of this tab must not see the names.
    this.#renderRows(isSignedIn ? all.slice(0, ROWS_MAX) : []);
    fill(this.#more, isSignedIn && all.length > ROWS_MAX && `and ${number(all.length - ROWS_MAX)} more`);
    if (focused && !focused.checkVisibility()) this.focus();
  }

  /** @param {Upload[]} uploads */
  #renderRows(uploads) {
    for (const [upload, { element, state, error }] of this.#rows) {
      if (uploads.includes(upload) && state === upload.state && error === upload.error) continue;
      element.remove();
      this.#rows.delete(upload);
    }
    uploads.forEach((upload, index) => {
      const shown = this.#rows.get(upload) ?? uploadRow(upload);
      this.#rows.set(upload, shown);
      fill(shown.status, describe(upload));
      const occupant = this.#list.children.item(index);
      if (occupant !== shown.element) this.#list.insertBefore(shown.element, occupant);
    });
  }
}

/** @param {boolean} isActive */
function headline(isActive) {
  if (!queue.isSignedIn) return "Sign in as the same user to resume";
  if (isActive) return queue.pausedBy ? "Uploads paused" : "Uploading";
  if (queue.unfinished.length > 0) return "Uploads need your attention";
  return `Uploaded ${count(queue.uploads.stored.size, "file")}`;
}

function summary() {
  const { stored, conflict, failed, skipped, cancelled } = queue.uploads;
  const wanted = [...queue.unfinished, ...stored];
  const total = wanted.reduce((sum, { file }) => sum + file.size, 0);
  const done = wanted.reduce((sum, { bytesDone }) => sum + bytesDone, 0);
  const exceptions = Object.entries({ "to replace or skip": conflict, failed, skipped, cancelled })
    .filter(([, { size }]) => size > 0)
    .map(([label, { size }]) => `${number(size)} ${label}`);
  if (stored.size === wanted.length) return h("small", {}, [bytes(total), ...exceptions].join(" · "));
  const amounts = [`${number(stored.size)} of ${count(wanted.length, "file")}`, `${bytes(done)} of ${bytes(total)}`];
  return [progress("Upload progress", done / total), h("small", {}, [...amounts, ...exceptions].join(" · "))];
}

/** @param {Upload} upload */
function uploadRow(upload) {
  const { bucket, key, state, error } = upload;
  const name = displayName(key);
  const cancel = () => queue.cancel([upload]);
  const actions = [
    state === "conflict" && [button("Replace", () => queue.replace([upload])), button("Skip", cancel)],
    state === "failed" && button("Retry", () => queue.retry([upload])),
    ["failed", "running", "waiting"].includes(state) && iconButton("close", `Cancel ${name}`, cancel),
  ];
  const status = h("small");
  const text = h("div", { title: `${bucket}/${name}` }, h("p", {}, name), status);
  const element = h("li", { class: state }, row(fileIcon(key), text, actions), Boolean(error) && errorBox(error));
  return { element, status, state, error };
}

/** @param {Upload} upload */
function describe({ state, file, bytesDone, mayBeStored, error }) {
  const amount = `${bytes(bytesDone)} of ${bytes(file.size)}`;
  const doubt = mayBeStored ? ", but the file may have been stored" : "";
  const leftovers = error ? "; its parts could not be discarded" : "";
  return {
    conflict: "Already exists",
    failed: `Failed${doubt}`,
    running: amount,
    waiting: `Waiting · ${amount}`,
    cancelled: `Cancelled${doubt}${leftovers}`,
    skipped: `Skipped${leftovers}`,
    stored: `Uploaded · ${bytes(file.size)}`,
  }[state];
}

customElements.define("bulkhead-uploads", UploadTray);
document.body.append(new UploadTray());
