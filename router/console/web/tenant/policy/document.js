// The IAM policy language.

/** @typedef {string | string[]} Names */
/** @typedef {"*" | Record<string, Names>} Principal */
/**
 * @typedef {object} Statement
 * @property {string} [Sid]
 * @property {string} Effect
 * @property {Principal} [Principal]
 * @property {Principal} [NotPrincipal]
 * @property {Names} [Action]
 * @property {Names} [NotAction]
 * @property {Names} [Resource]
 * @property {Names} [NotResource]
 * @property {Record<string, Record<string, Names>>} [Condition]
 */

export const S3_ARN = "arn:aws:s3:::";

/**
 * Most elements of a policy hold either one value or a list.
 * @template T
 * @param {T | T[] | undefined} value
 * @returns {T[]}
 */
export function asList(value) {
  return Array.isArray(value) ? value : value ? [value] : [];
}

/**
 * @param {string} text Empty if there is no policy.
 * @returns {Statement[]}
 */
export function statementsOf(text) {
  return text ? asList(JSON.parse(text).Statement) : [];
}

/**
 * @param {Statement[]} statements
 * @param {string} [original] A policy whose other fields are kept.
 */
export function policyText(statements, original) {
  const fields = original ? JSON.parse(original) : { Version: "2012-10-17" };
  return JSON.stringify({ ...fields, Statement: statements }, null, 2);
}

/**
 * Ignores conditions, so it is true for more statements than the server considers public.
 * @param {Statement} statement
 */
export function allowsEveryone({ Effect, Principal = {}, NotPrincipal }) {
  return Effect === "Allow" && (!!NotPrincipal || Principal === "*" || Object.values(Principal).flat().includes("*"));
}
