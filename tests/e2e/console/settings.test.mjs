// The settings of a bucket.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { checkPage, fleet, journey, MARKUP, press, see, setUp, signIn, submit, until } from "./support/console.mjs";
import { accountWithUndoLog, markTime } from "./support/objects.mjs";
import { allow, change, enter, openForm, rejected, typed } from "./support/settings.mjs";

const [ON, OFF] = [{ Status: "Enabled" }, { Status: "Disabled" }];
const Tag = { Key: "class", Value: "temporary" };
let root;

setUp({ prepare: async () => (root = await accountWithUndoLog()) });

const open = (page, bucket, section, identity = root) =>
  signIn(page, identity, `buckets/${bucket}/settings/${section}`);
const putRules = (Bucket, Rules, more) =>
  root.s3.putBucketLifecycleConfiguration({ Bucket, LifecycleConfiguration: { Rules }, ...more });
const getRules = async (Bucket) => (await root.s3.getBucketLifecycleConfiguration({ Bucket })).Rules;
const expiring = (ID) => ({ ID, ...ON, Filter: { Prefix: `${ID}/` }, Expiration: { Days: 30 } });
const enableVersioning = (Bucket) => root.s3.putBucketVersioning({ Bucket, VersioningConfiguration: ON });

/** Creates KMS and SNS resources, whose SDK clients are not installed. */
function callApi(page, ...call) {
  return page.evaluate(async ([name, ...args]) => (await import("/assets/lib/aws.js"))[name](...args), call);
}

async function createKey(page, AliasName) {
  const { KeyMetadata } = await callApi(page, "jsonApi", "kms", "CreateKey");
  await callApi(page, "jsonApi", "kms", "CreateAlias", { AliasName, TargetKeyId: KeyMetadata.KeyId });
  return KeyMetadata.Arn;
}

journey("versioning and default retention are set", async (page) => {
  const Bucket = "contracts";
  await root.bucket(Bucket);
  await open(page, Bucket, "versioning");
  for (const [verb, status] of [
    ["Enable", "Enabled"],
    ["Suspend", "Suspended"],
    ["Enable", "Enabled"],
  ]) {
    await change(page, `${verb} versioning`, {}, `${verb} versioning`);
    assert.equal((await root.s3.getBucketVersioning({ Bucket })).Status, status);
  }
  const lock = async () => (await root.s3.getObjectLockConfiguration({ Bucket })).ObjectLockConfiguration;
  const retention = { "Default retention": ["Governance"], Period: "2", Unit: ["Years"] };
  await change(page, "Enable object lock", { ...retention, ...typed(Bucket) }, "Save");
  await change(page, "Change default retention", typed(Bucket), "Save");
  assert.deepEqual((await lock()).Rule.DefaultRetention, { Mode: "GOVERNANCE", Years: 2 });
  await checkPage(page, "settings-versioning");
  await change(page, "Change default retention", { "Default retention": ["None"], ...typed(Bucket) }, "Save");
  assert.deepEqual(await lock(), { ObjectLockEnabled: "Enabled" });
});

journey("lifecycle rules are described and keep the fields that the form lacks", async (page) => {
  const Bucket = "logs";
  const rules = [
    { ...expiring(MARKUP), Filter: { And: { Prefix: " a&\nb", Tags: [Tag], ObjectSizeGreaterThan: 1024 } } },
    { ID: "tagged", ...OFF, Filter: { Tag }, Expiration: { Date: new Date("2040-01-01") } },
    {
      ID: "cleanup",
      ...ON,
      Prefix: "",
      Transitions: [
        { Days: 0, StorageClass: "STANDARD_IA" },
        { Days: 90, StorageClass: "GLACIER" },
      ],
      Expiration: { ExpiredObjectDeleteMarker: true },
      NoncurrentVersionExpiration: { NoncurrentDays: 30, NewerNoncurrentVersions: 3 },
      AbortIncompleteMultipartUpload: { DaysAfterInitiation: 7 },
    },
  ];
  await root.bucket(Bucket);
  await putRules(Bucket, rules, { TransitionDefaultMinimumObjectSize: "varies_by_storage_class" });
  await open(page, Bucket, "lifecycle");
  await see(page, "have the tag class=temporary and are larger than 1 KiB");
  await checkPage(page, "settings-lifecycle");
  await change(page, `Edit ${MARKUP}`, { "Days after writing": "60" }, "Save rule");
  await change(page, "Edit tagged", { Prefix: "tmp/" }, "Save rule");
  await see(page, "Moves objects to GLACIER 90 days after they were written.");
  const transition = { "Move old versions to class": ["GLACIER"], "Days to move old versions": "5" };
  await change(page, "Edit cleanup", { ...transition, ...typed(Bucket) }, "Save rule");
  rules[2].NoncurrentVersionTransitions = [{ NoncurrentDays: 5, StorageClass: "GLACIER" }];
  rules[0].Expiration.Days = 60;
  rules[1].Filter = { And: { Prefix: "tmp/", Tags: [Tag] } };

  const expiry = { "Current objects": ["Delete after a number of days"], "Days after writing": "90" };
  const dialog = await openForm(page, "Add rule", { "Rule name": "all", ...expiry });
  await see(dialog, "Deletes objects 90 days after they were written.");
  await checkPage(page, "settings-lifecycle-rule");
  await rejected(page, "Save rule", 'Type "logs" exactly');
  assert.deepEqual(await getRules(Bucket), rules);
  await enter(dialog, typed(Bucket));
  await submit(page, "Save rule");
  await change(page, "Delete tagged", {}, "Delete rule");
  const saved = await root.s3.getBucketLifecycleConfiguration({ Bucket });
  assert.deepEqual(saved.Rules, [rules[0], rules[2], { ID: "all", ...ON, Filter: {}, Expiration: { Days: 90 } }]);
  assert.equal(saved.TransitionDefaultMinimumObjectSize, "varies_by_storage_class");
});

journey.variant("a setting is not saved after a concurrent change or a failed read", async (page) => {
  const Bucket = "shared";
  await root.bucket(Bucket);
  const user = await root.user("editor", allow("s3:*"));
  await open(page, Bucket, "lifecycle", user);
  await openForm(page, "Add rule", { "Rule name": "mine", "Days to cancel uploads": "7" });
  await putRules(Bucket, [expiring("theirs")]);
  await rejected(page, "Save rule", "this configuration has changed");

  const Statement = { Sid: "NoReading", Effect: "Deny", Action: "s3:GetLifecycleConfiguration", Resource: "*" };
  const PolicyDocument = JSON.stringify({ Version: "2012-10-17", Statement });
  await root.iam.putUserPolicy({ UserName: "editor", PolicyName: "limits", PolicyDocument });
  await root.catchUp();
  await rejected(page, "Save rule", "Access denied");
  await page.reload();
  await see(page, "statement NoReading of policy limits");
  assert.equal(await page.getByRole("button", { name: "Add rule" }).count(), 0);
  assert.deepEqual(await getRules(Bucket), [expiring("theirs")]);
});

journey.variant("paused lifecycle rules resume only on request", async (page) => {
  const Bucket = "rewound";
  const rules = [expiring("kept"), expiring("removed")];
  await root.bucket(Bucket);
  await putRules(Bucket, rules);
  const at = new Date(await markTime()).toISOString();
  const rewind = () => fleet.run("account", "rewind", root.id, "--at", at, "--bucket", Bucket);
  await open(page, Bucket, "lifecycle");
  await openForm(page, "Edit kept");
  await putRules(Bucket, [rules[0]]);
  await rewind();
  await rejected(page, "Save rule", "this configuration has changed");
  await page.reload();
  await see(page, "Some rules were paused");
  assert.equal(await page.getByRole("button", { name: /^(Add|Edit|Delete) / }).count(), 0);
  await change(page, "Disable paused rules", {}, "Disable");
  assert.deepEqual(await getRules(Bucket), [rules[0], { ...rules[1], ...OFF }]);

  await rewind();
  await page.reload();
  await change(page, "Resume paused rules", typed(Bucket), "Resume");
  assert.deepEqual(await getRules(Bucket), rules);
  assert.deepEqual((await fleet.json("account", "timers", root.id))[0].paused_rules, []);
});

journey("a bucket policy is edited and warns when it is public", async (page) => {
  const Bucket = "site";
  await root.bucket(Bucket, { "public/a": "a", "public-not/b": "b" });
  const reader = await root.user("reader");
  const Statement = {
    Effect: "Deny",
    Principal: "*",
    NotAction: "s3:Get*",
    Resource: "arn:aws:s3:::site/frozen/*",
    Condition: { StringNotEquals: { "aws:UserAgent": MARKUP } },
  };
  const original = { Version: "2008-10-17", Id: "kept", Statement };
  await open(page, Bucket, "policy");
  const dialog = await openForm(page, "Edit JSON", { "Policy JSON": "{" });
  await rejected(page, "Save policy", "The policy is not valid");
  await enter(dialog, { "Policy JSON": JSON.stringify(original) });
  await submit(page, "Save policy");
  await see(page, "everything except s3:Get*");
  await see(page, MARKUP);

  await openForm(page, "Add statement", { Template: ["Let everyone download"], Folder: "public" });
  await rejected(page, "Save policy", 'Type "site" exactly');
  await press(page, "Cancel");
  const unblocked = { "Reject public policies": false, "Ignore public policies": false, ...typed(Bucket) };
  await change(page, "Change protections", unblocked, "Save");
  assert.ok((await root.s3.getPublicAccessBlock({ Bucket })).PublicAccessBlockConfiguration.BlockPublicAcls);
  const everyone = { Template: ["Let everyone download"], Folder: "public", ...typed(Bucket) };
  await change(page, "Add statement", everyone, "Save policy");
  await see(page, "This bucket is public");
  await until("public access", async () => (await fetch(`${fleet.s3Url}/site/public/a`)).ok);
  assert.equal((await fetch(`${fleet.s3Url}/site/public-not/b`)).status, 403);
  await checkPage(page, "settings-policy");

  await openForm(page, "Remove statement 1");
  await rejected(page, "Remove", 'Type "site" exactly');
  await press(page, "Cancel");
  await change(page, "Remove statement 2", {}, "Remove");
  assert.equal(await page.getByText("This bucket is public").count(), 0);
  const { Policy } = await root.s3.getBucketPolicy({ Bucket });
  assert.deepEqual(JSON.parse(Policy), { ...original, Statement: [Statement] });
  await change(page, "Remove statement 1", {}, "Remove");
  await assert.rejects(root.s3.getBucketPolicy({ Bucket }), { name: "NoSuchBucketPolicy" });
  await change(page, "Add statement", { User: ["reader"] }, "Save policy");
  await until("the user's access", () => reader.read(Bucket, "public-not/b"));
});

journey("a site is allowed in one step", async (page) => {
  const Bucket = "assets";
  const rule = { ID: MARKUP, AllowedOrigins: ["https://*.example.com"], AllowedMethods: ["GET"], MaxAgeSeconds: 0 };
  await root.bucket(Bucket);
  await root.s3.putBucketCors({ Bucket, CORSConfiguration: { CORSRules: [rule] } });
  await open(page, Bucket, "cors");
  await enter(page, { "Site address": "https://App.example.org/upload", Requests: ["Download and upload"] });
  await press(page, "Allow this site");
  await see(page, "Allowed https://app.example.org.");
  const headers = { origin: "https://app.example.org", "access-control-request-method": "PUT" };
  await until("the preflight", async () => (await fetch(`${fleet.s3Url}/assets/a`, { method: "OPTIONS", headers })).ok);
  await checkPage(page, "settings-cors");
  await change(page, `Edit ${MARKUP}`, { HEAD: true }, "Save rule");
  await change(page, "Delete Rule 2", {}, "Delete rule");
  assert.deepEqual((await root.s3.getBucketCors({ Bucket })).CORSRules, [{ ...rule, AllowedMethods: ["GET", "HEAD"] }]);
  await change(page, `Delete ${MARKUP}`, {}, "Delete rule");
  await assert.rejects(root.s3.getBucketCors({ Bucket }), { name: "NoSuchCORSConfiguration" });
});

journey("an enabled KMS key becomes the default", async (page) => {
  const Bucket = "payroll";
  const kept = { BucketKeyEnabled: true, BlockedEncryptionTypes: { EncryptionType: ["NONE"] } };
  const configuration = (key) => ({ Rules: [{ ...kept, ApplyServerSideEncryptionByDefault: key }] });
  await root.bucket(Bucket);
  const ServerSideEncryptionConfiguration = configuration({ SSEAlgorithm: "AES256" });
  await root.s3.putBucketEncryption({ Bucket, ServerSideEncryptionConfiguration });
  await open(page, Bucket, "encryption");
  const arn = await createKey(page, "alias/payroll");
  await callApi(page, "jsonApi", "kms", "DisableKey", { KeyId: await createKey(page, "alias/retired") });
  await page.reload();
  await enter(page, { "Encrypt new objects with": ["A KMS key (SSE-KMS)"], "KMS key": ["alias/retired"] });
  await press(page, "Save");
  await see(page, "This key is not enabled");
  await enter(page, { "KMS key": ["alias/payroll"] });
  await press(page, "Save");
  await see(page, "Saved the encryption settings.");
  const saved = (await root.s3.getBucketEncryption({ Bucket })).ServerSideEncryptionConfiguration;
  assert.deepEqual(saved, configuration({ SSEAlgorithm: "aws:kms", KMSMasterKeyID: arn }));
  await checkPage(page, "settings-encryption");
});

journey("replication creates its role and keeps the fields that the form lacks", async (page) => {
  const Bucket = "photos";
  for (const name of [Bucket, "photos-copy"]) await root.bucket(name);
  await enableVersioning(Bucket);
  await open(page, Bucket, "replication");
  const SSEKMSKeyId = await createKey(page, "alias/photos");
  const destination = { "Destination bucket": ["photos-copy"], "Key for SSE-KMS copies": ["alias/photos"] };
  await openForm(page, "Add rule", { "Rule name": MARKUP, ...destination });
  await rejected(page, "Save rule", "Enable it in the settings of photos-copy");
  await checkPage(page, "settings-replication-rule");
  await enableVersioning("photos-copy");
  await submit(page, "Save rule");
  await root.s3.putObject({ Bucket, Key: "a", Body: "a", ServerSideEncryption: "aws:kms", SSEKMSKeyId });
  await checkPage(page, "settings-replication");
  await until("the replica", () => root.read("photos-copy", "a"));

  const read = async () => (await root.s3.getBucketReplication({ Bucket })).ReplicationConfiguration;
  const ReplicationConfiguration = await read();
  const [rule] = ReplicationConfiguration.Rules;
  Object.assign(rule, { Priority: 7, Filter: { Tag }, ExistingObjectReplication: OFF });
  Object.assign(rule.Destination, { Account: root.id, StorageClass: "STANDARD_IA" });
  await root.s3.putBucketReplication({ Bucket, ReplicationConfiguration });
  await page.reload();
  await change(page, `Edit ${MARKUP}`, { Enabled: false }, "Save rule");
  assert.deepEqual(await read(), { ...ReplicationConfiguration, Rules: [{ ...rule, ...OFF }] });
});

journey("events are sent to a queue or topic", async (page) => {
  const Bucket = "scans";
  await root.bucket(Bucket);
  await root.sqs.createQueue({ QueueName: "another" });
  const { QueueUrl } = await root.sqs.createQueue({ QueueName: "uploads" });
  await open(page, Bucket, "notifications");
  await callApi(page, "queryApi", "sns", "CreateTopic", { Name: "audit" });
  await openForm(page, "Add rule", { "Rule name": MARKUP, "Prefix (optional)": "a+b 5%/", Queue: ["uploads"] });
  await checkPage(page, "settings-notification-rule");
  await submit(page, "Save rule");
  await root.s3.putObject({ Bucket, Key: "a+b 5%/scan.pdf", Body: "data" });
  const message = await until("the event", async () => (await root.sqs.receiveMessage({ QueueUrl })).Messages[0]);
  assert.match(message.Body, /scan\.pdf/);

  const read = () => root.s3.getBucketNotificationConfiguration({ Bucket });
  const NotificationConfiguration = await read();
  NotificationConfiguration.QueueConfigurations[0].Events = ["s3:ObjectCreated:Copy", "s3:ObjectAcl:Put"];
  const request = { Bucket, NotificationConfiguration, SkipDestinationValidation: true };
  await root.s3.putBucketNotificationConfiguration(request);
  await page.reload();
  await change(page, `Edit ${MARKUP}`, {}, "Save rule");
  const deletions = { "Rule name": "deletions", "Object created": false, "Object deleted": true };
  await change(page, "Add rule", { ...deletions, "Send to": ["Topic"], Topic: ["audit"] }, "Save rule");
  const saved = await read();
  assert.deepEqual(saved.QueueConfigurations, NotificationConfiguration.QueueConfigurations);
  assert.deepEqual(saved.TopicConfigurations[0].Events, ["s3:ObjectRemoved:*"]);
  await checkPage(page, "settings-notifications");
  await change(page, "Delete all rules", typed(Bucket), "Delete rules");
  assert.deepEqual(Object.keys(await read()), ["$metadata"]);
});

journey("deduplication reports its savings", async (page) => {
  const Bucket = "dumps";
  await root.bucket(Bucket);
  await open(page, Bucket, "deduplication");
  await enter(page, { "Deduplicate new uploads": true });
  await press(page, "Save");
  await see(page, "Enabled deduplication.");
  const Body = randomBytes(2 << 20);
  for (const Key of ["monday", "tuesday"]) await root.s3.putObject({ Bucket, Key, Body });
  await page.reload();
  await see(page.getByRole("group", { name: "Size of objects" }), "4 MiB");
  await see(page.getByRole("group", { name: "Saved" }), /^[1-5]\d(\.\d)?%$/);
  await checkPage(page, "settings-deduplication");
});
