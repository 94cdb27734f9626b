// The uploads of this tab. They run only while the user who added them is signed in.
//
//   waiting ◄──► running ──► stored
//      ▲            ├──► conflict ──► skipped
//      │            └──► failed
//      └── from conflict (replace) and failed (retry)        Any unfinished upload can be cancelled.

import { hasCode, isAbort } from "../../lib/errors.js";
import { count, number } from "../../lib/format.js";
import { requireSession, session } from "../../lib/session.js";
import { REQUESTS_MAX, Upload } from "./upload.js";

/** @import { State } from "./upload.js" */
/** @typedef {{key: string, file: Blob}} Source */

const FILES_MAX = 100_000;

/** @param {number} files */
export function checkFileCount(files) {
  if (files <= FILES_MAX) return;
  throw new Error(
    `No files were added, because the list holds at most ${number(FILES_MAX)}. Use an S3 client instead.`,
  );
}

class Queue {
  /** @type {Record<State, Set<Upload>>} In the order in which the tray shows them. */
  uploads = {
    conflict: new Set(),
    failed: new Set(),
    running: new Set(),
    waiting: new Set(),
    cancelled: new Set(),
    skipped: new Set(),
    stored: new Set(),
  };
  /** @type {"user" | "network" | undefined} */
  pausedBy;
  /** When the last upload finished, by `performance.now()`. */
  lastStoredAt = 0;
  #owner = "";
  /** @type {Set<Upload>} Running uploads that the user has cancelled. */
  #cancelling = new Set();
  /** @type {Set<(upload?: Upload) => void>} */
  #watchers = new Set();

  get isSignedIn() {
    return session("tenant")?.arn === this.#owner;
  }

  get all() {
    return Object.values(this.uploads).flatMap((uploads) => [...uploads]);
  }

  get unfinished() {
    const { conflict, failed, running, waiting } = this.uploads;
    return [...conflict, ...failed, ...running, ...waiting];
  }

  /**
   * @param {(upload?: Upload) => void} watcher Receives the upload whose state changed, if any.
   * @param {AbortSignal} [signal]
   */
  watch(watcher, signal) {
    this.#watchers.add(watcher);
    signal?.addEventListener("abort", () => this.#watchers.delete(watcher));
  }

  /**
   * @param {string} bucket
   * @param {Source[]} sources
   */
  add(bucket, sources) {
    const owner = requireSession("tenant").arn;
    if (owner !== this.#owner || this.unfinished.length === 0) this.clear();
    this.#owner = owner;
    checkFileCount(this.all.length + sources.length);
    const inBucket = this.unfinished.filter((upload) => upload.bucket === bucket);
    const byKey = new Map(inBucket.map((upload) => [upload.key, upload]));
    let duplicates = 0;
    for (const { key, file } of sources) {
      const earlier = byKey.get(key);
      if (earlier && earlier.state !== "failed") {
        duplicates++;
        continue;
      }
      if (earlier) this.uploads.failed.delete(earlier);
      const upload = new Upload({ owner, bucket, key }, file);
      byKey.set(key, upload);
      this.uploads.waiting.add(upload);
    }
    this.advance();
    if (duplicates)
      throw new Error(`Did not add ${count(duplicates, "file")} with a name that is already in the list.`);
  }

  /** Starts as many waiting uploads as the limit allows. */
  advance() {
    for (const upload of this.uploads.waiting) {
      if (this.pausedBy || !this.isSignedIn || this.uploads.running.size >= REQUESTS_MAX) break;
      void this.#run(upload);
    }
    this.#notify();
  }

  pause() {
    this.pausedBy = "user";
    for (const upload of this.uploads.running) upload.interrupt();
    this.#notify();
  }

  resume() {
    this.pausedBy = undefined;
    this.advance();
  }

  /** @param {Upload[]} uploads */
  retry(uploads) {
    for (const upload of uploads) if (upload.state === "failed") this.#move(upload, "waiting");
    this.advance();
  }

  /** @param {Upload[]} uploads */
  replace(uploads) {
    for (const upload of uploads.filter(({ state }) => state === "conflict")) {
      upload.mayReplace = true;
      this.#move(upload, "waiting");
    }
    this.advance();
  }

  /** @param {Upload[]} uploads */
  cancel(uploads) {
    for (const upload of uploads) {
      upload.interrupt();
      if (upload.state === "running") this.#cancelling.add(upload);
      else if (upload.state === "conflict") this.#discard(upload, "skipped");
      else if (upload.state === "waiting" || upload.state === "failed") this.#discard(upload, "cancelled");
    }
  }

  clear() {
    this.pause();
    for (const uploads of Object.values(this.uploads)) uploads.clear();
    this.resume();
  }

  /** @param {Upload} upload */
  async #run(upload) {
    this.#move(upload, "running");
    try {
      this.#move(upload, await upload.run(() => this.#notify()));
    } catch (error) {
      if (hasCode(error, "NetworkError")) this.pausedBy ??= "network";
      if (isAbort(error) || hasCode(error, "NetworkError", "SessionExpired")) this.#move(upload, "waiting");
      else this.#move(upload, "failed", error);
    }
    if (this.#cancelling.delete(upload)) this.cancel([upload]);
    this.advance();
  }

  /**
   * @param {Upload} upload
   * @param {State} state
   */
  #discard(upload, state) {
    this.#move(upload, state);
    upload.discard().catch((error) => this.#move(upload, state, error));
  }

  /**
   * @param {Upload} upload
   * @param {State} state
   * @param {unknown} [error]
   */
  #move(upload, state, error) {
    const isListed = this.uploads[upload.state].delete(upload);
    if (!isListed) return;
    if (state === "stored") this.lastStoredAt = performance.now();
    // An interrupted upload continues before new ones start.
    const goesFirst = upload.state === "running" && state === "waiting";
    this.uploads[state] = goesFirst ? new Set([upload, ...this.uploads[state]]) : this.uploads[state].add(upload);
    this.#notify(Object.assign(upload, { state, error }));
  }

  /** @param {Upload} [upload] */
  #notify(upload) {
    for (const watcher of this.#watchers) watcher(upload);
  }
}

export const queue = new Queue();

// Signing in again ends with a navigation.
addEventListener("hashchange", () => queue.advance());
addEventListener("online", () => queue.pausedBy === "network" && queue.resume());
addEventListener("beforeunload", (event) => {
  if (queue.isSignedIn && queue.unfinished.length > 0) event.preventDefault();
});
