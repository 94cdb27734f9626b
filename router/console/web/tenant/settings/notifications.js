// Rules that send a bucket's events to queues and topics.

import { button } from "../../ui/buttons.js";
import { field, input, select } from "../../ui/forms.js";
import { card, facts } from "../../ui/layout.js";
import { load } from "../../ui/states.js";
import { changeDialog } from "../editing/change.js";
import { queueChoices, shortName, topicChoices } from "../editing/choices.js";
import { checkboxes, dependingOn, exactValue, resourceField, sideBySide } from "../editing/controls.js";
import { ruleList } from "./rules.js";
import { edited, readSetting } from "./setting.js";

/** @import { Xml } from "../../lib/xml.js" */

/** @type {Record<string, string>} */
const EVENTS = {
  "s3:ObjectCreated:*": "Object created",
  "s3:ObjectRemoved:*": "Object deleted",
  "s3:LifecycleExpiration:*": "Object expired",
  "s3:LifecycleTransition": "Storage class changed",
  "s3:ObjectTagging:*": "Tags changed",
  "s3:ObjectRetention:Put": "Retention changed",
  "s3:Replication:OperationFailedReplication": "Replication failed",
};
/** The user's own permission to send is then enough, and existing destinations get no test event on every save. */
const SKIP_VALIDATION = { "x-amz-skip-destination-validation": "true" };

/** @param {import("./setting.js").Scope} scope */
export function notifications(scope) {
  const content = load(async (reload) => {
    const setting = await readSetting(scope, "notification");
    const rules = setting.xml.children;
    /** @param {Xml[]} next */
    function save(next) {
      const [queues, topics] = ["Queue", "Topic"].map((kind) => next.filter((rule) => rule.find(kind)));
      return setting.save({ QueueConfiguration: queues, TopicConfiguration: topics }, SKIP_VALIDATION);
    }
    // If the destinations of several rules are gone, the server rejects every change that keeps one of those rules.
    const labels = { title: "Delete all rules", submit: "Delete rules", done: "Deleted the rules." };
    const clear = () => changeDialog({ ...labels, confirmName: scope.bucket, apply: () => save([]), after: reload });
    return ruleList({
      rules,
      blank: edited(undefined, { Event: "s3:ObjectCreated:*" }),
      form: ruleForm,
      describe,
      save,
      reload,
      none: { icon: "queue", title: "No notification rules", text: "Create a queue or topic, then add a rule for it." },
      actions: rules.length > 1 && button(labels.title, clear, { kind: "quiet" }),
    });
  });
  const description = "Sends a message to a queue or topic when an object changes.";
  return card({ title: "Notifications", description }, content);
}

/**
 * The values are encoded like form data.
 * @param {Xml} rule
 * @param {string} name
 */
function filterValue(rule, name) {
  const filter = rule.all("Filter/S3Key/FilterRule").find((filter) => filter.text("Name") === name);
  const encoded = filter?.text("Value") ?? "";
  return { encoded, text: new URLSearchParams(`value=${encoded.replaceAll("&", "%26")}`).get("value") ?? "" };
}

/** @param {Xml} rule */
function describe(rule) {
  const events = rule.texts("Event").map((event) => EVENTS[event] ?? event);
  const kind = rule.find("Topic") ? "Topic" : "Queue";
  return facts({
    Events: events.join(", "),
    Prefix: filterValue(rule, "Prefix").text || undefined,
    Suffix: filterValue(rule, "Suffix").text || undefined,
    [kind]: shortName(rule.text(kind)),
  });
}

/**
 * @param {Xml} rule
 * @param {string} Name
 */
function filterField(rule, Name) {
  const { encoded, text } = filterValue(rule, Name);
  const control = input({ value: text });
  function filters() {
    const Value = exactValue(control) === text ? encoded : control.value.replace(/[%+ ]/g, encodeURIComponent);
    return Value ? [{ Name, Value }] : [];
  }
  return { element: field(`${Name} (optional)`, control), filters };
}

/**
 * @param {Xml} rule
 * @returns {import("./rules.js").RuleForm}
 */
function ruleForm(rule) {
  const name = input({ required: true, value: rule.text("Id") });
  const events = checkboxes("Events", EVENTS, rule.texts("Event"));
  const [prefix, suffix] = [filterField(rule, "Prefix"), filterField(rule, "Suffix")];
  const kind = select(["Queue", "Topic"], rule.find("Topic") && "Topic");
  const queue = resourceField("Queue", queueChoices(), { current: rule.text("Queue") });
  const topic = resourceField("Topic", topicChoices(), { current: rule.text("Topic") });
  const destination = () => (kind.value === "Queue" ? queue : topic).value();
  return {
    fields: [
      sideBySide(field("Rule name", name), prefix.element, suffix.element),
      events.element,
      sideBySide(field("Send to", kind), dependingOn(kind, { Queue: queue.element, Topic: topic.element })),
    ],
    missing: () => !(destination() && events.values().length) && "Choose the events and their destination.",
    value: () =>
      edited(rule, {
        Id: exactValue(name),
        Queue: undefined,
        Topic: undefined,
        [kind.value]: destination(),
        Event: events.values(),
        Filter: { S3Key: { FilterRule: [...prefix.filters(), ...suffix.filters()] } },
      }),
  };
}
