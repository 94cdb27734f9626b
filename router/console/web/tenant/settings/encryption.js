// The default encryption of new objects.

import { jsonApi } from "../../lib/aws.js";
import { isDenied } from "../../lib/errors.js";
import { field, form, select } from "../../ui/forms.js";
import { card } from "../../ui/layout.js";
import { load, toast } from "../../ui/states.js";
import { keyChoices } from "../editing/choices.js";
import { checkbox, dependingOn, resourceField, sideBySide } from "../editing/controls.js";
import { edited, readSetting } from "./setting.js";

const DEFAULT = "ApplyServerSideEncryptionByDefault";
const MODES = { AES256: "The account's key (SSE-S3)", "aws:kms": "A KMS key (SSE-KMS)" };

/** @param {import("./setting.js").Scope} scope */
export function encryption(scope) {
  const content = load(async (reload) => {
    const { xml, save } = await readSetting(scope, "encryption");
    const mode = select(Object.entries(MODES), xml.text(`Rule/${DEFAULT}/SSEAlgorithm`));
    const current = xml.text(`Rule/${DEFAULT}/KMSMasterKeyID`);
    const hint = "Readers and writers also need permission to use this key.";
    const key = resourceField("KMS key", keyChoices(), { current, none: "The managed key", hint });
    const customerKeys = checkbox(xml.text("Rule/BlockedEncryptionTypes/EncryptionType") === "NONE");
    async function onSubmit() {
      const keyId = (mode.value === "aws:kms" && key.value()) || undefined;
      const isUnchecked = keyId && keyId !== current && !(await checkKey(keyId));
      const Rule = edited(xml.find("Rule"), {
        [DEFAULT]: { SSEAlgorithm: mode.value, KMSMasterKeyID: keyId },
        BlockedEncryptionTypes: { EncryptionType: customerKeys.checked ? "NONE" : "SSE-C" },
      });
      await save({ Rule });
      await reload();
      toast(`Saved the encryption settings.${isUnchecked ? " The key could not be checked, so try an upload." : ""}`);
    }
    return form(
      { submit: "Save", onSubmit },
      sideBySide(field("Encrypt new objects with", mode), dependingOn(mode, { "aws:kms": key.element })),
      field("Allow keys supplied by clients (SSE-C)", customerKeys, "If such a key is lost, so are its objects."),
    );
  });
  const description = "Every new object is encrypted. Changing the key does not affect existing objects.";
  return card({ title: "Encryption", description }, content);
}

/**
 * The server accepts a missing or disabled key, and then rejects uploads. Returns false if the check is not permitted.
 * @param {string} KeyId
 */
async function checkKey(KeyId) {
  try {
    /** @type {{KeyMetadata: {KeyState: string}}} */
    const { KeyMetadata } = await jsonApi("kms", "DescribeKey", { KeyId });
    if (KeyMetadata.KeyState === "Enabled") return true;
  } catch (error) {
    if (isDenied(error)) return false;
    throw error;
  }
  throw new Error("This key is not enabled, so uploads would fail. Enable it or choose another key.");
}
