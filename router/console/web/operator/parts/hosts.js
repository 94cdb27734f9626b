// The hosts of the fleet, and which nodes and cells run on them.

import { h } from "../../lib/dom.js";
import { unlessAbsent } from "../../lib/errors.js";
import { now } from "../../lib/http.js";
import { href } from "../../lib/navigation.js";
import { get } from "../api.js";

/** @import { Host } from "../types.js" */

/** The list of hosts is large, and nodes rarely change hosts. */
const REFRESH_MILLISECONDS = 30_000;

/**
 * Resolves to `undefined` if the fleet does not run on hosts.
 * @param {AbortSignal} signal
 */
export function listHosts(signal) {
  return unlessAbsent(get("hosts", { signal }), "conflict");
}

/** @param {Host["nodes"][number]} node */
export function nodeName({ cell, node }) {
  return `${cell}-${node.node}`;
}

/** @param {string} host */
export function hostLink(host) {
  return h("a", { href: href(["operator", "hosts"], { search: host }) }, host);
}

export class HostMap {
  #byCell;
  #byNode;

  /** @param {Host[]} hosts */
  constructor(hosts) {
    const placements = hosts.flatMap((host) => host.nodes.map((node) => ({ host, node })));
    this.#byCell = Map.groupBy(placements, ({ node }) => node.cell);
    this.#byNode = new Map(placements.map(({ host, node }) => [nodeName(node), host.name]));
  }

  /** @param {string} node */
  hostOf(node) {
    return this.#byNode.get(node);
  }

  /** @param {string} cell */
  hostsOf(cell) {
    return [...new Set(this.#byCell.get(cell)?.map(({ host }) => host.name))];
  }

  /**
   * Returns the other cells that have a node on one of the cell's hosts.
   * @param {string} cell
   */
  neighboursOf(cell) {
    const nodes = this.#byCell.get(cell)?.flatMap(({ host }) => host.nodes);
    return [...new Set(nodes?.map((node) => node.cell))].filter((other) => other !== cell);
  }
}

/**
 * Returns a function that gives a recent map of the hosts, or `undefined` if the fleet does not run on hosts.
 * @param {AbortSignal} signal
 */
export function watchHosts(signal) {
  /** @type {HostMap | undefined} */
  let map;
  let loadedAt = 0;
  return async () => {
    if (now() - loadedAt < REFRESH_MILLISECONDS) return map;

    const hosts = await listHosts(signal);
    map = hosts && new HostMap(hosts);
    loadedAt = now();
    return map;
  };
}
