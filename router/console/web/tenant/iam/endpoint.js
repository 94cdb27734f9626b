// The URLs that an account's clients connect to.

import { cellEndpoints } from "../../lib/aws.js";
import { config } from "../../lib/config.js";
import { h } from "../../lib/dom.js";
import { codeBlock } from "../../ui/buttons.js";
import { card, facts } from "../../ui/layout.js";
import { load } from "../../ui/states.js";

/**
 * Returns the URLs of the cell endpoint, and the URL to recommend.
 * @param {AbortSignal} signal
 */
export async function findEndpoints(signal) {
  // The lookup needs the control plane. The router endpoint works without it.
  const direct = await cellEndpoints(signal).catch(() => []);
  return { direct, recommended: direct.find(canReplaceRouter) ?? config.s3_url };
}

/**
 * Never replaces HTTPS with HTTP, or a host name with a node's address, which may be private or lack a certificate.
 * @param {string} url
 */
function canReplaceRouter(url) {
  const [cell, router] = [new URL(url), new URL(config.s3_url)];
  /** @type {(url: URL) => boolean} */
  const isAddress = ({ hostname }) => /^([\d.]+|\[.*\])$/.test(hostname);
  if (cell.protocol === "https:") return !isAddress(cell);
  return router.protocol === "http:" && (!isAddress(cell) || isAddress(router));
}

/** @param {AbortSignal} signal */
export function endpointCard(signal) {
  const description = "Clients use this address for S3, IAM, STS, KMS, SQS and SNS. Use path-style requests for S3.";
  const content = load(async () => {
    const { direct, recommended } = await findEndpoints(signal);
    /** @type {(url: string) => HTMLElement} */
    const line = (url) => h("div", {}, h("code", {}, url));
    const all = { "Cell endpoint (fastest)": direct.map(line), "Router endpoint": line(config.s3_url) };
    return [codeBlock(recommended, "Endpoint URL"), direct.length > 0 && facts(all)];
  });
  return card({ title: "Endpoint", description }, content);
}
