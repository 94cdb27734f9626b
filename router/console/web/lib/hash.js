// SHA-256 and HMAC for signatures. Browsers offer their own only on HTTPS and localhost.

/** @typedef {Uint8Array<ArrayBuffer>} Bytes */

/** @type {number[]} */
const PRIMES = [];
for (let n = 2; PRIMES.length < 64; n++) if (PRIMES.every((prime) => n % prime)) PRIMES.push(n);

// FIPS 180-4 defines the constants as the first 32 fractional bits of these roots.
const INITIAL = Int32Array.from(PRIMES.slice(0, 8), (prime) => (Math.sqrt(prime) % 1) * 2 ** 32);
const ROUNDS = Int32Array.from(PRIMES, (prime) => (Math.cbrt(prime) % 1) * 2 ** 32);

/** @type {(word: number, bits: number) => number} */
const rotate = (word, bits) => (word >>> bits) | (word << (32 - bits));

/** @param {string | Bytes} data */
export function toBytes(data) {
  return typeof data === "string" ? new TextEncoder().encode(data) : data;
}

/** @param {string | Bytes} data */
export function sha256(data) {
  const input = toBytes(data);
  const padded = new Uint8Array(Math.ceil((input.length + 9) / 64) * 64);
  const view = new DataView(padded.buffer);
  padded.set(input);
  padded[input.length] = 0x80;
  view.setBigUint64(padded.length - 8, BigInt(input.length * 8));
  const state = INITIAL.slice();
  const words = new Int32Array(64);
  for (let offset = 0; offset < padded.length; offset += 64) {
    for (let i = 0; i < 16; i++) words[i] = view.getInt32(offset + 4 * i);
    compress(state, words);
  }
  state.forEach((word, i) => view.setInt32(4 * i, word));
  return padded.slice(0, 32);
}

/**
 * @param {Int32Array} state
 * @param {Int32Array} words The block, followed by room for the message schedule.
 */
function compress(state, words) {
  for (let i = 16; i < 64; i++) {
    const x = words[i - 15];
    const y = words[i - 2];
    const mixed = (rotate(x, 7) ^ rotate(x, 18) ^ (x >>> 3)) + (rotate(y, 17) ^ rotate(y, 19) ^ (y >>> 10));
    words[i] = words[i - 16] + words[i - 7] + mixed;
  }
  let [a, b, c, d, e, f, g, h] = state;
  for (let i = 0; i < 64; i++) {
    const first = h + (rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25)) + ((e & f) ^ (~e & g)) + ROUNDS[i] + words[i];
    const second = (rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22)) + ((a & b) ^ (a & c) ^ (b & c));
    [a, b, c, d, e, f, g, h] = [(first + second) | 0, a, b, c, (d + first) | 0, e, f, g];
  }
  [a, b, c, d, e, f, g, h].forEach((word, i) => (state[i] += word));
}

/**
 * @param {string | Bytes} key
 * @param {string} message
 */
export function hmac(key, message) {
  const block = new Uint8Array(64);
  block.set(toBytes(key).length > 64 ? sha256(key) : toBytes(key));
  const inner = sha256(Uint8Array.from([...block.map((byte) => byte ^ 0x36), ...toBytes(message)]));
  return sha256(Uint8Array.from([...block.map((byte) => byte ^ 0x5c), ...inner]));
}

/** @param {Bytes} bytes */
export function hex(bytes) {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** @param {Bytes} bytes */
export function base64(bytes) {
  return btoa(String.fromCharCode(...bytes));
}

export function randomHex() {
  return hex(crypto.getRandomValues(new Uint8Array(24)));
}
