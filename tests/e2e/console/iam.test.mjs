// Users, groups, roles, policies and access keys.

import assert from "node:assert/strict";
import {
  checkPage,
  fleet,
  follow,
  journey,
  MARKUP,
  press,
  see,
  setUp,
  signIn,
  submit,
  until,
} from "./support/console.mjs";
import { require } from "./support/packages.mjs";
import { Provider } from "./support/provider.mjs";
import { allow, change, openForm, policy, rejected, runClient, typed, untilDenied } from "./support/settings.mjs";

const GONE = { name: "NoSuchEntityException" };
const READ_ONLY = "AmazonS3ReadOnlyAccess";
const provider = new Provider();

setUp({ prepare: () => provider.start(fleet) });

const shown = (page, name) => page.getByRole("group", { name, exact: true }).textContent();
const deny = (Sid, action) => ({ ...allow(action), Sid, Effect: "Deny" });

function s3With(credentials) {
  const { S3 } = require("@aws-sdk/client-s3");
  return new S3({ endpoint: fleet.s3Url, region: "us-east-1", forcePathStyle: true, credentials });
}

journey("a new key works in each snippet and is never stored", async (page) => {
  const root = await fleet.account();
  await root.bucket("quarterly-reports");
  await signIn(page, root, "keys");
  await see(page, "You are signed in as the root user");
  await see(page, "Cell endpoint (fastest)");
  await checkPage(page, "iam-endpoint");
  await follow(page, "Go to users");
  await see(page, "No users yet");
  await change(page, "Create user", { Name: "backup", Policy: [READ_ONLY] }, "Create");
  await press(page, "Create key");
  const [accessKeyId, secretAccessKey] = [await shown(page, "Access key ID"), await shown(page, "Secret access key")];
  const listBuckets = () => s3With({ accessKeyId, secretAccessKey }).listBuckets({});
  await until("the key", listBuckets);
  await checkPage(page, "iam-new-key");
  for (const [client, program] of Object.entries({ "aws-cli": "sh", boto3: "python3", rclone: "sh" })) {
    await press(page, client);
    const snippet = await shown(page, `${client} snippet`);
    assert.match(snippet.match(/https?:[\w/.:]+/g).join(), RegExp(`^http://127.0.2.\\d+:${fleet.port + 5}$`));
    assert.match(await runClient(program, ["-c", snippet], { AWS_SESSION_TOKEN: "stale" }), /quarterly-reports/);
  }
  await submit(page, "Done");
  await page.locator("dialog").waitFor({ state: "detached" });
  const storage = await page.evaluate(() => JSON.stringify([sessionStorage, localStorage, location, history.state]));
  assert.ok(!(storage + (await page.content())).includes(secretAccessKey));

  await change(page, "Disable", {}, "Disable key");
  await untilDenied(listBuckets);
  await change(page, "Enable", {}, "Enable key");
  await until("the enabled key", listBuckets);
  await change(page, `Delete ${accessKeyId}`, typed("backup"), "Delete key");
  assert.deepEqual((await root.iam.listAccessKeys({ UserName: "backup" })).AccessKeyMetadata, []);
});

journey("a user gets permissions from groups and policies", async (page) => {
  const root = await fleet.account();
  const UserName = "analyst";
  const user = await root.user(UserName, allow("s3:GetObject", `arn:aws:s3:::reports/${MARKUP}`));
  await signIn(page, root, "users");
  await change(page, "Create group", { Name: "readers" }, "Create");
  await change(page, "Attach policy", { Policy: [READ_ONLY] }, "Attach");
  await change(page, "Add member", { User: [UserName] }, "Add");
  await until("the group's permissions", () => user.s3.listBuckets({}));
  await checkPage(page, "iam-group");
  await follow(page, "Users");
  await see(page, "group/readers");
  await checkPage(page, "iam-users");
  await follow(page, UserName);
  await see(page, MARKUP);
  await checkPage(page, "iam-user");

  await openForm(page, "Add inline policy", { Name: "access", Template: ["Manage own access keys"] });
  await rejected(page, "Save policy", "already exists");
  await page.getByLabel("Name", { exact: true }).fill("own-keys");
  await submit(page, "Save policy");
  await openForm(page, "Edit access");
  await root.iam.putUserPolicy({ UserName, PolicyName: "access", PolicyDocument: policy(allow("sqs:*")) });
  await rejected(page, "Save policy", "this configuration has changed");
  await page.reload();
  await change(page, "Delete access", {}, "Delete policy");
  assert.deepEqual((await root.iam.listUserPolicies({ UserName })).PolicyNames, ["own-keys"]);
  await change(page, "Remove readers", {}, "Remove");
  await untilDenied(() => user.s3.listBuckets({}));
  await change(page, "Add to group", { Group: ["readers"] }, "Add");
  await follow(page, "readers");
  await change(page, "Delete group", typed("readers"), "Delete group");
  await assert.rejects(root.iam.getGroup({ GroupName: "readers" }), GONE);

  const lastUse = async () =>
    (await root.iam.getAccessKeyLastUsed({ AccessKeyId: user.accessKeyId })).AccessKeyLastUsed;
  await until("the key's last use", async () => (await lastUse()).LastUsedDate);
  await Promise.all([page.waitForEvent("load"), press(page, "Sign out")]);
  await signIn(page, user, "keys");
  await page.getByRole("row", { name: user.accessKeyId }).locator("time").nth(1).waitFor();
  await change(page, "Create key", {}, "Done");
  await see(page, "No record");
  await checkPage(page, "iam-own-keys");
  await follow(page, "Users");
  await see(page, "iam:ListUsers: no statement allows it");
});

journey.variant("a deletion that fails halfway reports its completed steps", async (page) => {
  const root = await fleet.account();
  const UserName = "retired";
  const user = await root.user(UserName, allow("s3:*"));
  const admin = await root.user("admin", allow("iam:*"), deny("KeepUsers", "iam:DeleteUser"));
  const keys = async () => (await root.iam.listAccessKeys({ UserName })).AccessKeyMetadata;
  async function limitAdmin(...denials) {
    const PolicyDocument = policy(allow("iam:*"), ...denials);
    await root.iam.putUserPolicy({ UserName: "admin", PolicyName: "access", PolicyDocument });
  }
  await signIn(page, admin, "users/admin");
  await press(page, "Delete user");
  await see(page, "You cannot delete the user that you are signed in with");
  await page.goto("/#/users/retired");
  await see(page, user.accessKeyId);
  const dialog = await openForm(page, "Delete user", typed(UserName));
  await rejected(page, "Delete user", "statement KeepUsers");
  assert.equal((await keys()).length, 1);

  await limitAdmin(deny("KeepPolicies", "iam:DeleteUserPolicy"));
  await root.catchUp();
  await rejected(page, "Delete user", "statement KeepPolicies");
  await see(dialog, `Completed: delete key ${user.accessKeyId}. Failed: delete policy access. Not attempted: delete`);
  assert.deepEqual(await keys(), []);
  await checkPage(page, "iam-partial-delete");
  await press(page, "Cancel");
  await see(page, "No access keys");
  await limitAdmin();
  await root.catchUp();
  await change(page, "Delete user", typed(UserName), "Delete user");
  await assert.rejects(root.iam.getUser({ UserName }), GONE);
});

journey("a managed policy covers one folder and has versions", async (page) => {
  const root = await fleet.account();
  const [Bucket, PolicyArn] = ["lake", `arn:aws:iam::${root.id}:policy/sales`];
  await root.bucket(Bucket, { "sales/a": "a", "sales-private/b": "b" });
  const user = await root.user("analyst");
  const write = () => user.s3.putObject({ Bucket, Key: "sales/new", Body: "data" });
  const folder = { Bucket: [Bucket], Folder: "sales" };
  await signIn(page, root, "policies");
  await openForm(page, "Create policy", { Name: "sales", "Description (optional)": MARKUP, ...folder });
  await checkPage(page, "iam-create-policy");
  await submit(page, "Create");
  await root.iam.attachUserPolicy({ UserName: "analyst", PolicyArn });
  await until("read access", () => user.read(Bucket, "sales/a"));
  await user.s3.listObjectsV2({ Bucket, Prefix: "sales/" });
  for (const request of [write, () => user.read(Bucket, "sales-private/b"), () => user.s3.listObjectsV2({ Bucket })]) {
    await assert.rejects(request, { name: "AccessDenied" });
  }
  await change(page, "Add statement", { ...folder, Access: ["Write only"] }, "Save policy");
  await until("write access", write);
  await change(page, "Restore v1", {}, "Restore version");
  await untilDenied(write);
  await openForm(page, "Delete policy", typed("sales"));
  await rejected(page, "Delete policy", "still attached");
  await page.reload();
  await see(page, "v2");
  await checkPage(page, "iam-policy");
  await follow(page, "analyst");
  await change(page, "Detach sales", {}, "Detach");
  await follow(page, "Policies");
  await see(page, MARKUP);
  await checkPage(page, "iam-policies");
  await follow(page, "sales");
  await change(page, "Delete policy", typed("sales"), "Delete policy");
  await assert.rejects(root.iam.getPolicy({ PolicyArn }), GONE);
  await follow(page, "AdministratorAccess");
  await see(page, "all actions");
});

journey("a role admits a single sign-on group until its sessions are revoked", async (page) => {
  const root = await fleet.account();
  const RoleName = "analytics";
  await signIn(page, root, "roles");
  const role = { Name: RoleName, Group: "engineers", Policy: [READ_ONLY], "Allow share links": true };
  await openForm(page, "Create role", { ...role, "Description (optional)": MARKUP });
  await checkPage(page, "iam-create-role");
  await submit(page, "Create");
  await change(page, "Edit", { "Maximum session": ["8 hours"] }, "Save");
  await change(page, "Add statement", { Group: "analysts" }, "Save policy");
  await change(page, "Remove statement 1", {}, "Remove");
  const { Role } = await root.iam.getRole({ RoleName });
  assert.deepEqual([Role.Description, Role.MaxSessionDuration], [MARKUP, 8 * 3600]);
  const { Statement } = JSON.parse(decodeURIComponent(Role.AssumeRolePolicyDocument));
  const groups = Statement.map(({ Condition }) => Condition["ForAnyValue:StringEquals"]);
  assert.deepEqual(groups, [{ [`${new URL(provider.issuer).host}:groups`]: "analysts" }]);
  const sharing = await root.iam.getRolePolicy({ RoleName, PolicyName: "share-links" });
  assert.match(sharing.PolicyDocument, /GetShareCredentials/);
  await checkPage(page, "iam-role");
  await follow(page, "Roles");
  await see(page, "(with conditions)");
  await checkPage(page, "iam-roles");

  const person = await page.context().newPage();
  await person.goto("/#/sign-in");
  await person.getByLabel("Account ID").fill(root.id);
  await press(person, `Continue with ${provider.name}`);
  await Provider.logIn(person, "analyst");
  await follow(person, "Access keys");
  await see(person, "You are signed in with a role");
  const s3 = s3With(await person.evaluate(() => JSON.parse(sessionStorage.tenant)));
  await person.close();
  await s3.listBuckets({});
  await follow(page, RoleName);
  await change(page, "Revoke sessions", typed(RoleName), "Revoke sessions");
  await untilDenied(() => s3.listBuckets({}));

  // A deletion that stops after it has removed the revocation must not bring the sessions back.
  await root.iam.putRolePolicy({ RoleName, PolicyName: "storage", PolicyDocument: policy(allow("s3:*")) });
  const isLastAllow = (route) => /DeleteRolePolicy&PolicyName=storage/.test(route.request().postData());
  await page.route("**/api/s3", (route) => (isLastAllow(route) ? route.abort() : route.fallback()));
  await openForm(page, "Delete role", typed(RoleName));
  await rejected(page, "Delete role", /revoked-sessions.*\sOutcome unknown: delete policy storage/);
  await assert.rejects(s3.listBuckets({}), { name: "AccessDenied" });
  await page.unroute("**/api/s3");
  await submit(page, "Delete role");
  await assert.rejects(root.iam.getRole({ RoleName }), GONE);
});
