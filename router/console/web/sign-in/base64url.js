// The URL-safe base64 encoding of tokens and sign-in links.

import { base64 } from "../lib/hash.js";

/** @param {Uint8Array<ArrayBuffer>} bytes */
export function base64url(bytes) {
  return base64(bytes).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

/**
 * @template T
 * @param {string} encoded
 * @param {string} subject Names the text in the error message.
 * @returns {T}
 */
export function decodeJson(encoded, subject) {
  try {
    const binary = atob(encoded.replaceAll("-", "+").replaceAll("_", "/"));
    return { ...JSON.parse(new TextDecoder().decode(Uint8Array.from(binary, (byte) => byte.charCodeAt(0)))) };
  } catch {
    // The parser's message could quote a secret.
    throw new Error(`${subject} is incomplete or damaged.`);
  }
}
