// CORS rules.

import { field, form, input, select, textarea } from "../../ui/forms.js";
import { card, facts } from "../../ui/layout.js";
import { load, toast } from "../../ui/states.js";
import { checkboxes, exactValue, sideBySide } from "../editing/controls.js";
import { ruleList } from "./rules.js";
import { edited, readSetting } from "./setting.js";

/** @import { Xml } from "../../lib/xml.js" */

const METHODS = { GET: "GET", HEAD: "HEAD", PUT: "PUT", POST: "POST", DELETE: "DELETE" };
/** @type {Record<string, string[]>} */
const USES = { Download: ["GET", "HEAD"], "Download and upload": ["GET", "HEAD", "PUT", "POST"] };
/** A multipart upload has to read the ETag of each part. */
const BLANK = edited(undefined, { AllowedMethod: USES.Download, AllowedHeader: "*", ExposeHeader: "ETag" });

/** @param {import("./setting.js").Scope} scope */
export function cors(scope) {
  return load(async (reload) => {
    const setting = await readSetting(scope, "cors");
    const rules = setting.xml.all("CORSRule");
    /** @param {Xml[]} next */
    const save = (next) => setting.save(next.length > 0 ? { CORSRule: next } : null);
    const list = ruleList({
      rules,
      blank: BLANK,
      form: ruleForm,
      describe,
      save,
      reload,
      none: { icon: "globe", title: "No CORS rules", text: "Scripts on other sites cannot read from this bucket." },
    });
    return [
      allowSite((rule) => save([...rules, rule]).then(reload)),
      card({ title: "CORS rules", description: "The first rule that matches a request applies." }, list),
    ];
  });
}

/** @param {(rule: Xml) => Promise<void>} add */
function allowSite(add) {
  const site = input({ type: "url", required: true, pattern: "https?://[^*]+", placeholder: "https://example.org" });
  const use = select(Object.keys(USES));
  async function onSubmit() {
    const { origin } = new URL(site.value);
    await add(edited(BLANK, { AllowedOrigin: origin, AllowedMethod: USES[use.value] }));
    toast(`Allowed ${origin}.`);
  }
  const description = "Lets a site's scripts send requests. They still need a presigned URL or a public policy.";
  const fields = sideBySide(field("Site address", site), field("Requests", use));
  return card({ title: "Allow a site", description }, form({ submit: "Allow this site", onSubmit }, fields));
}

/** @param {Xml} rule */
function describe(rule) {
  /** @param {string} name */
  const list = (name) => (rule.texts(name).includes("*") ? "Any" : rule.texts(name).join(", ") || undefined);
  return facts({
    Sites: list("AllowedOrigin"),
    Methods: list("AllowedMethod"),
    "Request headers": list("AllowedHeader"),
    "Exposed headers": list("ExposeHeader"),
  });
}

/**
 * @param {Xml} rule
 * @returns {import("./rules.js").RuleForm}
 */
function ruleForm(rule) {
  const name = input({ value: rule.text("ID") });
  const seconds = input({ type: "number", min: 0, value: rule.text("MaxAgeSeconds") });
  const methods = checkboxes("Methods", METHODS, rule.texts("AllowedMethod"));
  const [origins, headers, exposed] = ["AllowedOrigin", "AllowedHeader", "ExposeHeader"].map((element) =>
    textarea(rule.texts(element).join("\n"), { rows: 2 }),
  );
  /** @param {HTMLTextAreaElement} control */
  const lines = (control) => control.value.split("\n").filter((line) => line.trim());
  return {
    fields: [
      sideBySide(field("Rule name (optional)", name), field("Preflight cache in seconds", seconds)),
      field("Sites", origins, "One origin per line, such as https://*.example.org."),
      methods.element,
      sideBySide(
        field("Request headers", headers, "One per line."),
        field("Exposed headers", exposed, "One per line."),
      ),
    ],
    missing: () => !(lines(origins).length && methods.values().length) && "Enter a site and choose a method.",
    value: () =>
      edited(rule, {
        ID: exactValue(name) || undefined,
        AllowedOrigin: lines(origins),
        AllowedMethod: methods.values(),
        AllowedHeader: lines(headers),
        ExposeHeader: lines(exposed),
        MaxAgeSeconds: seconds.value || undefined,
      }),
  };
}
