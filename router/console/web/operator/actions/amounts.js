// Parses quotas and limits as the command line does.

/**
 * Empty values are left out, and the word `reset` becomes `null`.
 * @param {Record<string, string>} values
 * @param {string} reset
 */
export function parseAmounts(values, reset) {
  const given = Object.entries(values).filter(([, text]) => text !== "");
  return Object.fromEntries(given.map(([name, text]) => [name, text === reset ? null : parseAmount(text, reset)]));
}

/**
 * @param {string} text
 * @param {string} reset
 */
function parseAmount(text, reset) {
  const [, digits, prefix, binary] = /^(\d+(?:\.\d+)?) ?(?:([kmgtp])(i)?)?b?$/.exec(text.toLowerCase()) ?? [];
  const unit = prefix && (binary ? 1024 : 1000) ** ("kmgtp".indexOf(prefix) + 1);
  const amount = unit ? Math.floor(Number(digits) * unit) : Number(digits);
  if (Number.isSafeInteger(amount)) return amount;
  throw new Error(`Enter an amount such as 500GiB or 10k, or "${reset}", instead of "${text}".`);
}
