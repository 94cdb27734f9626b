// Reads and writes the XML of AWS APIs. DOMParser cannot be used, because the content security policy disables every
// browser function that parses markup, and because object keys may contain characters that XML 1.0 forbids.

/** @typedef {string | number | boolean | undefined | Xml | XmlList | XmlFields} XmlValue */
/** @typedef {XmlValue[]} XmlList */
/** @typedef {{[name: string]: XmlValue}} XmlFields */

/** @type {Record<string, string>} */
const ENTITIES = { amp: "&", lt: "<", gt: ">", quot: '"', apos: "'" };

/** An element without its attributes. Paths such as `Users/member` select descendants. */
export class Xml {
  /** @type {Xml[]} */
  children = [];
  value = "";

  /** @param {string} name */
  constructor(name) {
    this.name = name;
  }

  /** @param {string} path */
  all(path) {
    /** @type {Xml[]} */
    let found = [this];
    for (const name of path.split("/")) found = found.flatMap((at) => at.children.filter((c) => c.name === name));
    return found;
  }

  /** @param {string} path */
  find(path) {
    return this.all(path).at(0);
  }

  /**
   * The text of the first match, or an empty string.
   * @param {string} path
   */
  text(path) {
    return this.find(path)?.value ?? "";
  }

  /** @param {string} path */
  texts(path) {
    return this.all(path).map((element) => element.value);
  }
}

/**
 * Returns the root element. Throws if the document is incomplete, so that a cut-off listing never looks whole.
 * @param {string} text
 */
export function parseXml(text) {
  const open = [new Xml("")];
  for (const [, closes, name, isEmpty, content] of text.matchAll(/<\?.*?\?>|<(\/?)([^\s/>]+)[^>]*?(\/?)>|([^<]+)/g)) {
    const parent = open[open.length - 1];
    if (content) {
      parent.value += content.replace(/&(#?\w+);/g, (_, entity) => unescapeEntity(entity));
    } else if (closes) {
      if (parent.name !== name) break;
      open.pop();
    } else if (name) {
      const element = new Xml(name);
      parent.children.push(element);
      if (!isEmpty) open.push(element);
    }
  }
  if (open.length !== 1 || open[0].children.length !== 1) throw new Error("The server's response is incomplete.");
  return open[0].children[0];
}

/** @param {string} entity */
function unescapeEntity(entity) {
  return entity.startsWith("#") ? String.fromCodePoint(Number(`0${entity.slice(1)}`)) : ENTITIES[entity];
}

/**
 * Writes an element. An array repeats the element, and `undefined` omits it.
 * @param {string} name
 * @param {XmlValue} value
 * @returns {string}
 */
export function toXml(name, value) {
  if (value === undefined) return "";
  if (Array.isArray(value)) return value.map((item) => toXml(name, item)).join("");
  if (value instanceof Xml && value.children.length === 0) return toXml(name, value.value);
  let content;
  if (value instanceof Xml) content = value.children.map((child) => toXml(child.name, child));
  else if (typeof value === "object") content = Object.entries(value).map((field) => toXml(...field));
  else content = [String(value).replace(/[&<>\r\n\t\u0085\u2028]/g, (c) => `&#${c.charCodeAt(0)};`)];
  return `<${name}>${content.join("")}</${name}>`;
}
