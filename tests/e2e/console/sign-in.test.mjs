// Signing in with keys, tokens, links and OpenID Connect, and the end of sessions.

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
  signInAsOperator,
  until,
} from "./support/console.mjs";
import { Provider } from "./support/provider.mjs";

const EXPIRED = "Your session has expired. Sign in again to continue";
const provider = new Provider();
let root;

setUp({
  async prepare() {
    await provider.start(fleet);
    provider.users.visitor.push(MARKUP);
    root = await fleet.account();
    await root.bucket("reports", { "2026/summary.txt": "text" });
    await provider.trust(root, { analytics: "analysts", engineering: "engineers" });
  },
});

const storedSession = (page, area) => page.evaluate((key) => JSON.parse(sessionStorage.getItem(key)), area);
const linkTo = (sessions) => `/#/sign-in?session=${Buffer.from(JSON.stringify(sessions)).toString("base64url")}`;
const printedLink = (output = fleet.greeting) => /http\S+#\/sign-in\?session=[\w-]+/.exec(output)[0];
const newLink = async () => printedLink(await fleet.run("dev", "console"));
const signOut = (page) => Promise.all([page.waitForEvent("load"), press(page, "Sign out")]);

async function enter(page, fields) {
  for (const [label, value] of Object.entries(fields)) await page.getByLabel(label).fill(value);
  await page.keyboard.press("Enter");
}

const enterKey = (page, key) =>
  enter(page, { "Access key ID": key.accessKeyId, "Secret access key": key.secretAccessKey });

async function singleSignOn(page, user, suffix = "") {
  // Playwright refuses the click if the page also offers the other area's provider.
  await see(page, `Continue with ${provider.name}${suffix}`);
  await page.getByRole("button", { name: "Continue with" }).click();
  await Provider.logIn(page, user);
}

async function assertNotStored(page, ...secrets) {
  const lasting = JSON.stringify(await page.context().storageState({ indexedDB: true }));
  const ofTab = await page.evaluate(() => JSON.stringify([sessionStorage, history.state, location.href]));
  for (const secret of secrets) assert.ok(secret && !(lasting + ofTab).includes(secret), "a secret is stored");
  assert.doesNotMatch(lasting, /secretAccessKey|session:/, "a session outlives its tab");
}

journey("keys and tokens are exchanged for sessions and never stored", async (page) => {
  const requests = [];
  page.on("request", (request) => requests.push([request.url(), request.headers(), request.postData()]));
  await page.goto("/#/sign-in?next=//console.test/");
  await see(page, "Access key ID");
  await checkPage(page, "sign-in");
  await enterKey(page, { ...root, secretAccessKey: "wrong" });
  await see(page, "The secret access key is incorrect.");
  await enterKey(page, { ...root, accessKeyId: `BK${"A".repeat(18)}` });
  await see(page, "The access key does not exist");
  await enterKey(page, root);
  await page.waitForURL("/#/buckets");
  await see(page, "reports");
  await follow(page, "Roles");
  await see(page, "engineering");

  await follow(page, "Operator");
  await enter(page, { "Operator token": "wrong" });
  await see(page, "The token is incorrect");
  await checkPage(page, "sign-in-operator");
  await enter(page, { "Operator token": await fleet.adminToken() });
  await see(page, "Role: admin");
  await assertNotStored(page, root.secretAccessKey, await fleet.adminToken());
  assert.ok(!JSON.stringify(requests).includes(root.secretAccessKey), "the secret was sent");
});

journey.variant("sign-in adapts to a console without operators and to an older cell", async (page) => {
  await page.route("/api/config", (route) =>
    route.fulfill({ json: { s3_url: fleet.s3Url, operators: false, providers: [] } }),
  );
  let code = "InternalError";
  await page.route("/api/s3", (route) => {
    if (!route.request().postData()?.includes("GetSignInSession")) return route.continue();
    return route.fulfill({ status: 500, body: `<Error><Code>${code}</Code><Message>${code}</Message></Error>` });
  });
  await page.goto("/#/operator/fleet");
  await see(page, "not available from your network");
  assert.equal(await page.getByText(/^Operator/).count(), 0);
  await enterKey(page, root);
  await see(page, "InternalError");
  for (code of ["InvalidAction", "NotImplemented"]) {
    await enterKey(page, root);
    await see(page, "reports");
    await signOut(page);
  }
});

journey("a tenant is refused with the claims, or chooses a role and is named in the journal", async (page) => {
  await page.goto(`/#/sign-in?account=${root.id}&next=${encodeURIComponent("#/buckets/reports?prefix=2026/")}`);
  await singleSignOn(page, "visitor");
  await see(page, `No role in account ${root.id} trusts visitor@example.org`);
  await see(page, `guests, ${MARKUP}`);
  await checkPage(page, "sign-in-refused");

  const issued = page.waitForResponse("**/token").then((response) => response.json());
  await singleSignOn(page, "engineer");
  await page.getByRole("radio", { name: "engineering" }).check();
  await checkPage(page, "sign-in-roles");
  await press(page, "Continue");
  await see(page, "summary.txt");
  assert.match((await storedSession(page, "tenant")).arn, /assumed-role\/engineering\/engineer@example.org$/);
  const tokens = await issued;
  await assertNotStored(page, tokens.id_token, tokens.refresh_token, "verifier");

  await upload(page, "by-engineer.txt");
  const journal = () => fleet.run("audit", "--bucket", "reports", "--object", "2026/by-engineer.txt");
  await until("the journal to name the person", async () => (await journal()).includes("engineer@example.org"));
  await signOut(page);
  assert.equal(await page.getByLabel("Account ID").inputValue(), root.id);
});

/** Uploads a file to the open folder `2026/`. */
async function upload(page, name) {
  const file = { name, mimeType: "text/plain", buffer: Buffer.from(name) };
  const [chooser] = await Promise.all([page.waitForEvent("filechooser"), press(page, "Upload files")]);
  await chooser.setFiles(file);
  await until("the upload", async () => file.buffer.equals(await root.read("reports", `2026/${name}`)));
  await page.getByRole("table").getByRole("link", { name }).waitFor();
}

journey("an operator needs a mapped group and is named in the audit log", async (page) => {
  await page.goto("/#/operator/audit");
  await singleSignOn(page, "analyst", " for operators");
  await see(page, 'the claim "groups" contains ["analysts"]');
  await singleSignOn(page, "engineer", " for operators");
  await see(page, "Role: operator");
  await page.waitForURL("/#/operator/audit");

  const headers = { authorization: `Bearer ${(await storedSession(page, "operator")).token}` };
  const api = `${fleet.consoleUrl}/api/operator/v1`;
  const body = JSON.stringify({ name: "team-sso", email: "team-sso@example.org" });
  assert.equal((await fetch(`${api}/accounts`, { method: "POST", headers, body })).status, 201);
  assert.equal((await fetch(`${api}/tokens`, { headers })).status, 403);
  assert.match(await fleet.run("audit", "--who", "sso:engineer@example.org"), /account create/);
});

journey("a response that does not match the sign-in is rejected", async (page) => {
  await page.goto(`/#/sign-in?account=${root.id}`);
  await singleSignOn(page, "unknown");
  await see(page, "did not sign you in: unknown user");
  const mismatches = [
    [{ state: "another" }, "was not started in this tab"],
    [{ nonce: "another" }, "issued for a different sign-in"],
    [{ verifier: "x".repeat(48) }, "invalid_grant"],
    [{ provider: { name: provider.name, issuer: `${provider.issuer}/another` } }, "did not come from"],
  ];
  for (const [change, message] of mismatches) {
    await page.context().clearCookies();
    // The provider responds correctly, but the tab now expects something else.
    await page.evaluate((fields) => {
      addEventListener("beforeunload", () => {
        const attempt = JSON.parse(sessionStorage.getItem("sign-in-attempt"));
        sessionStorage.setItem("sign-in-attempt", JSON.stringify({ ...attempt, ...fields }));
      });
    }, change);
    await singleSignOn(page, "analyst");
    await see(page, message);
    assert.equal(await page.evaluate(() => sessionStorage.length), 0);
    assert.doesNotMatch(page.url(), /code=/);
  }
  await page.goto("/callback?code=unrequested");
  await see(page, "was not started in this tab");
});

journey.variant("after a session ends, signing in returns to the same page", async (page) => {
  const user = await root.user("reader", { Effect: "Allow", Action: "s3:*", Resource: "*" });
  await signIn(page, user);
  await see(page, "reports");
  // A response would correct the clock again, so the tab moves on without making a request.
  await page.goto("/#/nowhere");
  await see(page, "Page not found");
  await page.clock.setSystemTime((await storedSession(page, "tenant")).expires + 60_000);
  await page.goto("/#/buckets/reports?prefix=2026/");
  await see(page, EXPIRED);
  await page.clock.setSystemTime(Date.now());
  await enterKey(page, user);
  await see(page, "summary.txt");

  await root.iam.deleteAccessKey({ UserName: "reader", AccessKeyId: user.accessKeyId });
  await until("the cell to refuse the session", async () => {
    if (await storedSession(page, "tenant")) await page.evaluate(() => dispatchEvent(new Event("hashchange")));
    await page.getByText(EXPIRED).or(page.getByText("summary.txt")).first().waitFor();
    return page.getByText(EXPIRED).isVisible();
  });
  await enterKey(page, root);
  await see(page, "summary.txt");

  const { token } = await fleet.json("token", "create", "--name", "support", "--role", "read-only");
  await signInAsOperator(page, "operator/nowhere", token);
  await fleet.run("token", "revoke", "support");
  await follow(page, "Accounts");
  await see(page, EXPIRED);
  await enter(page, { "Operator token": await fleet.adminToken() });
  await page.waitForURL("/#/operator/accounts");
});

journey("the link from dev up signs in, and asks first if that could mislead", async (page) => {
  await page.goto(printedLink());
  await page.waitForURL("/#/buckets");
  const [tenant, operator] = [await storedSession(page, "tenant"), await storedSession(page, "operator")];
  assert.equal(operator.role, "admin");

  await page.goto(linkTo({ tenant: { ...tenant, account: "claimed" }, operator: { ...operator, name: "claimed" } }));
  for (const text of ["replaces your current session", tenant.account, "admin (role: admin)"]) await see(page, text);
  assert.doesNotMatch(
    await page.evaluate(() =>
      window.navigation
        .entries()
        .map(({ url }) => url)
        .join(),
    ),
    /session=/,
  );
  await checkPage(page, "sign-in-link");
  await press(page, "Cancel");
  await signOut(page);

  const permanent = { ...tenant, accessKeyId: root.accessKeyId, secretAccessKey: root.secretAccessKey };
  const invalidLinks = [
    [printedLink().slice(0, -20), "incomplete or damaged"],
    [linkTo({ tenant: permanent }), "tenant session cannot be used"],
    [linkTo({ operator: { token: await fleet.adminToken() } }), "Only temporary credentials"],
    [linkTo({ operator: { token: operator.token.slice(0, -4) } }), "the session is invalid"],
  ];
  for (const [link, message] of invalidLinks) {
    await page.goto(link);
    await see(page, message);
    assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  }

  await page.goto((await newLink()).replace("127.0.0.1", "console.test"));
  await see(page, "Sign in with this link?");
  assert.equal(await storedSession(page, "tenant"), null);
  await press(page, "Continue");
  await see(page.locator(".sidebar"), tenant.account);
});

journey.variant("tenants sign in and work while the control plane is stopped", async (page) => {
  const link = await newLink();
  await fleet.run("node", "stop", "control-plane-1");
  const methods = {
    key: () => enterKey(page, root),
    sso: () => enter(page, { "Account ID": root.id }).then(() => Provider.logIn(page, "analyst")),
  };
  await page.goto("/");
  for (const [name, authenticate] of Object.entries(methods)) {
    await authenticate();
    await follow(page, "reports");
    await page.getByRole("link", { name: /^2026/ }).click();
    await see(page, "summary.txt");
    await upload(page, `outage-${name}.txt`);
    await follow(page, "Usage");
    await see(page.getByRole("group", { name: "Storage" }), /\d+ B/);
    await signOut(page);
  }
  await page.goto(link);
  await see(page, "the control plane is unavailable");
  await press(page, "Continue");
  await page.waitForURL("/#/buckets");
});
