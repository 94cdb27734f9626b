// A managed policy with its versions and attachments.

import { href } from "../../lib/navigation.js";
import { button, codeBlock, iconButton } from "../../ui/buttons.js";
import { dialog } from "../../ui/dialog.js";
import { badge, card, columns, page, row } from "../../ui/layout.js";
import { load } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { changeDialog, requireUnchanged } from "../editing/change.js";
import { shortName } from "../editing/choices.js";
import { statementList } from "../policy/describe.js";
import { policyText, statementsOf } from "../policy/document.js";
import { policyEditor } from "../policy/editor.js";
import { permissionTemplates } from "../policy/templates.js";
import { iam, list } from "./api.js";
import { confirmDeletion } from "./delete.js";
import { CREATED, details, linkTo, nothing } from "./parts.js";

/** @import { Xml } from "../../lib/xml.js" */

/** @param {Xml} version */
const isCurrent = (version) => version.text("IsDefaultVersion") === "true";

/** @param {import("../../lib/navigation.js").Route} route */
export default function policyPage({ params: { arn: PolicyArn }, signal }) {
  const isOwn = !PolicyArn.startsWith("arn:aws:iam::aws:");
  /** @type {() => Promise<unknown>} */
  const reload = () => Promise.all([overview.reload(), versions && versions.reload()]);
  const overview = load(async () => {
    const { policy, text } = await readPolicy(PolicyArn, signal);
    if (!isOwn) return card({ title: "Statements" }, statementList(statementsOf(text)));
    /** @param {string} PolicyDocument */
    async function save(PolicyDocument) {
      requireUnchanged(text, (await readPolicy(PolicyArn)).text);
      await iam("CreatePolicyVersion", { PolicyArn, PolicyDocument, SetAsDefault: true });
    }
    const editor = policyEditor({ text, save, reload, templates: permissionTemplates });
    const description = "Each change creates a version. If there are five, delete an old one first.";
    return [card({}, details(policy)), card({ title: "Statements", description }, editor)];
  });
  const versions = isOwn && load(() => versionTable(PolicyArn, reload, signal));
  const holders = load(() => holderTable(PolicyArn, signal));
  const actions = isOwn && button("Delete policy", () => deletePolicy(PolicyArn), { kind: "danger" });
  const description = !isOwn && "This policy is built in and cannot be changed.";
  return page(
    { title: shortName(PolicyArn), parents: [{ label: "Policies", href: href(["policies"]) }], description, actions },
    overview,
    columns(card({ title: "Attached to" }, holders), versions && card({ title: "Versions" }, versions)),
  );
}

/**
 * @param {string} PolicyArn
 * @param {AbortSignal} [signal]
 */
async function readPolicy(PolicyArn, signal) {
  const [policy] = (await iam("GetPolicy", { PolicyArn }, signal)).all("Policy");
  return { policy, text: await readVersion({ PolicyArn, VersionId: policy.text("DefaultVersionId") }, signal) };
}

/**
 * @param {{PolicyArn: string, VersionId: string}} version
 * @param {AbortSignal} [signal]
 */
async function readVersion(version, signal) {
  return decodeURIComponent((await iam("GetPolicyVersion", version, signal)).text("PolicyVersion/Document"));
}

/**
 * @param {string} PolicyArn
 * @param {AbortSignal} signal
 */
async function holderTable(PolicyArn, signal) {
  const result = await iam("ListEntitiesForPolicy", { PolicyArn }, signal);
  const kinds = /** @type {const} */ (["User", "Group", "Role"]);
  const rows = kinds.flatMap((kind) =>
    result.texts(`Policy${kind}s/member/${kind}Name`).map((name) => ({ kind, name })),
  );
  return table(rows, {
    label: "Attachments",
    columns: [
      { title: "Name", kind: "text", cell: ({ kind, name }) => linkTo(kind, name) },
      { title: "Type", cell: ({ kind }) => kind },
    ],
    empty: nothing("Not attached. Open a user, group or role to attach this policy."),
  });
}

/**
 * @param {string} PolicyArn
 * @param {() => unknown} after
 * @param {AbortSignal} signal
 */
async function versionTable(PolicyArn, after, signal) {
  /** @param {Xml} version */
  function actions(version) {
    const id = version.text("VersionId");
    const params = { PolicyArn, VersionId: id };
    async function view() {
      const text = await readVersion(params, signal);
      dialog({ title: `Version ${id}`, wide: true }, codeBlock(policyText(statementsOf(text), text), "Policy JSON"));
    }
    /** @type {(verb: string, action: string) => () => Promise<void>} */
    const confirm = (verb, action) => async () => {
      const statements = statementList(statementsOf(await readVersion(params, signal)));
      const labels = { title: `${verb} ${id}`, submit: `${verb} version`, done: `${verb}d ${id}.` };
      changeDialog({ ...labels, danger: verb === "Delete", apply: () => iam(action, params), after }, statements);
    };
    return [
      !isCurrent(version) && iconButton("restore", `Restore ${id}`, confirm("Restore", "SetDefaultPolicyVersion")),
      !isCurrent(version) && iconButton("trash", `Delete ${id}`, confirm("Delete", "DeletePolicyVersion")),
      iconButton("text", `View ${id}`, view),
    ];
  }
  /** @param {Xml} version */
  const name = (version) => row(version.text("VersionId"), isCurrent(version) && badge("In effect", "good"));
  return table((await list("ListPolicyVersions", "Versions", { PolicyArn }, signal)).reverse(), {
    label: "Versions",
    columns: [{ title: "Version", cell: name }, CREATED, { title: "Actions", kind: "actions", cell: actions }],
    empty: nothing("No versions."),
  });
}

/** @param {string} PolicyArn */
function deletePolicy(PolicyArn) {
  /** @returns {Promise<import("../editing/change.js").Step[]>} */
  async function steps() {
    if ((await iam("GetPolicy", { PolicyArn })).text("Policy/AttachmentCount") !== "0") {
      throw new Error("The policy is still attached. Detach it from all users, groups and roles first.");
    }
    return (await list("ListPolicyVersions", "Versions", { PolicyArn }))
      .filter((version) => !isCurrent(version))
      .map((version) => version.text("VersionId"))
      .map((VersionId) => [`delete ${VersionId}`, () => iam("DeletePolicyVersion", { PolicyArn, VersionId })]);
  }
  confirmDeletion(
    { kind: "Policy", name: shortName(PolicyArn), params: { PolicyArn }, steps, parent: href(["policies"]) },
    "The policy and all of its versions are deleted.",
  );
}
