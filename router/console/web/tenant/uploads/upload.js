// Uploads one file. After an interruption, `run` continues with the parts that are missing.

import { s3, s3Xml } from "../../lib/aws.js";
import { ApiError, hasCode, isDenied, unlessAbsent } from "../../lib/errors.js";
import { base64, sha256 } from "../../lib/hash.js";
import { pause } from "../../lib/http.js";
import { Limiter } from "../../lib/limiter.js";
import { requireSession } from "../../lib/session.js";
import { toXml } from "../../lib/xml.js";
import { forget, recall, remember } from "./journal.js";

/** @import { S3Request } from "../../lib/aws.js" */
/** @typedef {"conflict" | "failed" | "running" | "waiting" | "cancelled" | "skipped" | "stored"} State */
/** @typedef {{PartNumber: number, ETag: string, ChecksumSHA256: string}} Part */

const PART_BYTES_MIN = 5 << 20;
const PARTS_MAX = 10_000;
const ATTEMPTS_MAX = 4;
/** Browsers open six connections to a host, and the rest of the console needs some. */
export const REQUESTS_MAX = 4;
/** All files share this limit, so it also bounds the memory that is used for checksums. */
const transfers = new Limiter(REQUESTS_MAX);

export class Upload {
  /** @type {State} */
  state = "waiting";
  /** @type {unknown} */
  error;
  bytesDone = 0;
  /** The user has agreed to replace an existing object. */
  mayReplace = false;
  /** A request that would create the object got no definite response. */
  mayBeStored = false;
  uploadId = "";
  /** @type {Part[]} The parts on the server that are known to match the file. */
  #parts = [];
  /** @type {Part[]} The parts from before a reload, which may come from another file. */
  #earlier = [];
  #attempt = new AbortController();

  /**
   * @param {import("./journal.js").Destination} destination
   * @param {Blob} file
   */
  constructor({ owner, bucket, key }, file) {
    this.owner = owner;
    this.bucket = bucket;
    this.key = key;
    this.file = file;
  }

  /**
   * @param {() => void} onProgress
   * @returns {Promise<"stored" | "conflict">}
   */
  async run(onProgress) {
    this.#attempt = new AbortController();
    try {
      if (this.file.size <= PART_BYTES_MIN) await transfers.run(() => this.#putWhole());
      else if (!this.mayReplace && !this.uploadId && (await this.#existing())) return "conflict";
      else await this.#putInParts(onProgress);
      this.bytesDone = this.file.size;
      return "stored";
    } catch (error) {
      if (hasCode(error, "PreconditionFailed")) return this.key.endsWith("/") ? "stored" : "conflict";
      if (hasCode(error, "NoSuchUpload", "InvalidPart")) [this.uploadId, this.#parts, this.bytesDone] = ["", [], 0];
      throw error;
    }
  }

  interrupt() {
    this.#attempt.abort();
  }

  /** Deletes the uploaded parts. The upload must not be running. */
  async discard() {
    if (this.uploadId) await transfers.run(() => discardUpload(this));
  }

  async #putWhole() {
    const sum = await checksum(this.file);
    const headers = { "content-type": this.#contentType, "x-amz-checksum-sha256": sum };
    try {
      await this.#publish(s3, { method: "PUT", headers, body: this.file });
    } catch (error) {
      // The existing object may come from an earlier attempt whose response was lost.
      const existing = hasCode(error, "PreconditionFailed") && this.mayBeStored && (await this.#existing());
      if (!existing || existing.headers.get("x-amz-checksum-sha256") !== sum) throw error;
    }
  }

  /** @param {() => void} onProgress */
  async #putInParts(onProgress) {
    if (!this.uploadId) this.#earlier = await this.#open();
    const partBytes = Math.max(PART_BYTES_MIN, Math.ceil(this.file.size / PARTS_MAX));
    const indexes = Array(Math.ceil(this.file.size / partBytes)).keys();
    /** @type {unknown[]} */
    const errors = [];
    const work = async () => {
      for (const index of indexes) {
        if (errors.length > 0 || this.#parts[index]) continue;
        const body = this.file.slice(index * partBytes, (index + 1) * partBytes);
        this.#parts[index] = await transfers.run(() => this.#putPart(index + 1, body, this.#earlier[index]));
        this.bytesDone += body.size;
        onProgress();
      }
    };
    await Promise.all(Array.from({ length: REQUESTS_MAX }, () => work().catch((error) => errors.push(error))));
    if (errors.length > 0) throw errors[0];
    // The server checks this list, so the object cannot contain a part that another tab has replaced.
    const body = toXml("CompleteMultipartUpload", { Part: this.#parts });
    const headers = { "x-amz-mp-object-size": String(this.file.size) };
    await this.#publish(s3Xml, { method: "POST", query: { uploadId: this.uploadId }, headers, body });
    forget(this.uploadId);
    [this.#parts, this.#earlier] = [[], []];
  }

  /** Continues the multipart upload in the journal or starts a new one, and returns its parts. */
  async #open() {
    const recalled = recall(this);
    const parts = recalled && (await unlessAbsent(this.#listParts(recalled), "NoSuchUpload"));
    if (recalled && parts) {
      this.uploadId = recalled;
      return parts;
    }
    const headers = { "content-type": this.#contentType, "x-amz-checksum-algorithm": "SHA256" };
    // Interrupting this request would lose the ID that is needed to discard the upload.
    const created = await this.#send(s3Xml, { method: "POST", query: { uploads: "" }, headers, signal: undefined });
    this.uploadId = created.text("UploadId");
    remember(this, this.uploadId);
    return [];
  }

  /** @param {string} uploadId */
  async #listParts(uploadId) {
    /** @type {Part[]} */
    const parts = [];
    try {
      for (let isTruncated = true; isTruncated;) {
        const page = await this.#send(s3Xml, { query: { uploadId, "part-number-marker": parts.length } });
        for (const part of page.all("Part")) {
          const PartNumber = Number(part.text("PartNumber"));
          parts[PartNumber - 1] = { PartNumber, ETag: part.text("ETag"), ChecksumSHA256: part.text("ChecksumSHA256") };
        }
        isTruncated = page.text("IsTruncated") === "true";
      }
    } catch (error) {
      // A user who may not list the parts sends them again.
      if (!isDenied(error)) throw error;
    }
    return parts;
  }

  /**
   * @param {number} partNumber
   * @param {Blob} body
   * @param {Part} [earlier]
   * @returns {Promise<Part>}
   */
  async #putPart(partNumber, body, earlier) {
    this.#attempt.signal.throwIfAborted();
    const sum = await checksum(body);
    if (earlier?.ChecksumSHA256 === sum) return earlier;
    const query = { uploadId: this.uploadId, partNumber };
    const response = await this.#send(s3, { method: "PUT", query, headers: { "x-amz-checksum-sha256": sum }, body });
    return { PartNumber: partNumber, ETag: response.headers.get("etag") ?? "", ChecksumSHA256: sum };
  }

  /** Returns the existing object if the user can read it. Only `#publish` protects an object from being replaced. */
  async #existing() {
    try {
      return await this.#send(s3, { method: "HEAD", headers: { "x-amz-checksum-mode": "ENABLED" } });
    } catch (error) {
      if (hasCode(error, "NotFound", "AccessDenied", "Http400")) return undefined;
      throw error;
    }
  }

  /**
   * Sends the request that creates the object.
   * @param {(request: S3Request) => Promise<unknown>} call
   * @param {S3Request} request
   */
  #publish(call, request) {
    const headers = { ...request.headers, ...(!this.mayReplace && { "if-none-match": "*" }) };
    /** @param {unknown} error */
    const noteOutcome = (error) => {
      this.mayBeStored ||= !(error instanceof ApiError) || isTransient(error);
      throw error;
    };
    return this.#send((attempt) => call(attempt).catch(noteOutcome), { ...request, headers });
  }

  /**
   * @template T
   * @param {(request: S3Request) => Promise<T>} call
   * @param {S3Request} request
   */
  async #send(call, request) {
    const { signal } = this.#attempt;
    for (let attempt = 1; ; attempt++) {
      if (requireSession("tenant").arn !== this.owner) this.interrupt();
      signal.throwIfAborted();
      try {
        return await call({ bucket: this.bucket, key: this.key, signal, ...request });
      } catch (error) {
        if (!isTransient(error) || attempt === ATTEMPTS_MAX) throw error;
      }
      await pause(250 * 2 ** attempt);
    }
  }

  get #contentType() {
    return this.file.type || "application/octet-stream";
  }
}

/** @param {{bucket: string, key: string, uploadId: string}} upload */
export async function discardUpload({ bucket, key, uploadId }) {
  await unlessAbsent(s3({ method: "DELETE", bucket, key, query: { uploadId } }), "NoSuchUpload");
  forget(uploadId);
}

/** @param {unknown} error */
function isTransient(error) {
  return hasCode(error, "NetworkError", "RequestTimeout") || (error instanceof ApiError && error.status >= 500);
}

/** @param {Blob} blob */
async function checksum(blob) {
  const buffer = await blob.arrayBuffer().catch((cause) => {
    throw new Error("The file could not be read. If it was changed or moved, choose it again.", { cause });
  });
  if (!isSecureContext) return base64(sha256(new Uint8Array(buffer)));
  return base64(new Uint8Array(await crypto.subtle.digest("SHA-256", buffer)));
}
