// The recipes of identity-providers.md, each with an OpenID Connect provider that imitates the product.

import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { fleet, journey, press, see, setUp } from "./support/console.mjs";
import { Laptop } from "./support/laptop.mjs";
import { configure, Provider } from "./support/provider.mjs";

const SCOPES = ["openid", "profile", "email", "offline_access"];
const PORT = fleet.port + 109;
const isOffline = ({ scope }) => scope.includes("offline_access");
const WITHHELD_GROUPS = {
  groups: undefined,
  _claim_names: { groups: "src1" },
  _claim_sources: { src1: { endpoint: "https://graph.test/groups" } },
};

const PRODUCTS = {
  Keycloak: {
    issuesRefreshToken: () => true,
    tokenFields: (request) => ({ refresh_expires_in: isOffline(request) ? 0 : 1800 }),
  },
  Entra: {
    loginHost: "localhost",
    refuses: ({ prompt }) => prompt === "consent" && "consent_required",
    claims: (user) => ({ email_verified: undefined, ...(user === "manager" && WITHHELD_GROUPS) }),
  },
  Google: {
    scopes: ["openid", "profile", "email"],
    issuesRefreshToken: ({ access_type: type, prompt }) => type === "offline" && prompt === "consent",
    claims: () => ({ groups: undefined, hd: "example.org" }),
  },
  Dex: { scopes: [...SCOPES, "groups"], claims: (_, { scope }) => !scope.includes("groups") && { groups: undefined } },
  Okta: { claims: () => ({ email_verified: undefined }) },
  Authentik: { claims: () => ({ email_verified: false }) },
};

const providers = {};
let root;

setUp({
  async prepare() {
    const page = await readFile("docs/operators/identity-providers.md", "utf8");
    const recipes = [...page.matchAll(/^## (?:Microsoft )?(\w+).*?```toml\nissuer = "(.*?)"\n(.*?)```/gms)];
    assert.deepEqual(
      recipes.map(([, name]) => name),
      Object.keys(PRODUCTS),
    );

    await writeFile(`${fleet.dir}/client.secret`, "secret");
    const client = (name) => `issuer = "${providers[name].issuer}"\nclient_id = "bulkhead"\n`;
    const entry = (name, product, keys) =>
      `\n[[console.providers]]\nname = "${name}"\nclient_secret_file = "${fleet.dir}/client.secret"\n` +
      client(product) +
      keys.replace("8250", PORT);
    let entries = "";
    for (const [, name, issuer, keys] of recipes) {
      const { loginHost = "127.0.0.1", ...behaviour } = PRODUCTS[name];
      const redirect_uris = [`${fleet.consoleUrl}/callback`, `http://${loginHost}:${PORT}/callback`];
      providers[name] = new Provider({
        path: issuer.replace(/^https:\/\/[^/]+/, ""),
        client: {
          application_type: "web",
          redirect_uris,
          client_secret: "secret",
          token_endpoint_auth_method: "client_secret_basic",
        },
        scopes: SCOPES,
        issuesRefreshToken: isOffline,
        ...behaviour,
      });
      await providers[name].listen();
      entries += entry(name, name, keys);
    }
    entries += entry("Online", "Keycloak", "login_port = 8250\n");
    entries += entry("Misconfigured", "Keycloak", 'login_port = 8250\nscopes = ["openid", "groups"]\n');
    providers.Entra.users.manager = ["analysts", "on-call"];
    await configure(fleet, Object.values(providers), entries, client("Entra"));

    root = await fleet.account();
    await root.bucket("reports");
    for (const [name, provider] of Object.entries(providers)) {
      await (name === "Google"
        ? provider.trust(root, { [name]: "example.org" }, "hd")
        : provider.trust(root, { [name]: "analysts" }));
    }
  },
});

async function signInToConsole(page, address, name, user) {
  await page.context().clearCookies();
  await page.goto(`/#/${address}`);
  await press(page, `Continue with ${name}`);
  await Provider.logIn(page, user);
}

for (const name of Object.keys(PRODUCTS)) {
  journey(`the recipe for ${name} gives a renewable login and a console session`, async (page) => {
    const laptop = await Laptop.create(page);
    const report = JSON.parse(await laptop.logIn("analyst", `--account ${root.id} --provider ${name} --json`));
    assert.equal(report.renewable, true);
    await laptop.expireIn(0);
    const { Expiration } = JSON.parse(await laptop.run(report.credential_process));
    assert.ok(Date.parse(Expiration) > Date.now());

    await signInToConsole(page, `sign-in?account=${root.id}`, name, "analyst");
    await see(page, "reports");
    assert.ok(!isOffline(providers[name].request) && !providers[name].request.access_type);
  });
}

journey("a short-lived refresh token does not shorten the login", async (page) => {
  const laptop = await Laptop.create(page);
  await root.iam.updateRole({ RoleName: "Keycloak", MaxSessionDuration: 8 * 3600 });
  const report = JSON.parse(await laptop.logIn("analyst", `--account ${root.id} --provider Online --json`));
  assert.equal(report.renewable, false);
  const { Expiration } = JSON.parse(await laptop.run(report.credential_process));
  assert.ok(Date.parse(Expiration) > Date.now() + 7 * 3600_000, Expiration);
});

journey("a rejected scope and withheld groups are explained", async (page) => {
  const laptop = await Laptop.create(page);
  await assert.rejects(laptop.logIn("analyst", "--operator --provider Misconfigured"), /correct the provider's/);
  await assert.rejects(laptop.logIn("manager", "--operator --provider Entra"), /too many groups/);
  await assert.rejects(laptop.logIn("manager", `--account ${root.id} --provider Entra`), /there are too many/);

  await signInToConsole(page, `sign-in?account=${root.id}`, "Misconfigured", "analyst");
  await see(page, "ask an operator to correct its scopes");
  await signInToConsole(page, `sign-in?account=${root.id}`, "Entra", "manager");
  await see(page, "there are too many");
});

journey("an operator without a verified address is labelled, and keeps their identity when renamed", async (page) => {
  const [first, second, other] = await Promise.all([1, 2, 3].map(() => Laptop.create(page)));
  const logIn = (laptop, user) => laptop.logIn(user, "--operator --provider Entra");
  const { users, userNames } = providers.Entra;
  userNames.engineer = "ana";
  assert.match(await logIn(first, "engineer"), /as sso:sub:engineer:ana with the role operator/);
  await first.run("bulkhead account create --name labelled --email labelled@example.org");

  users.colleague = ["on-call"];
  Object.assign(userNames, { engineer: "renamed", colleague: "ana" });
  await logIn(second, "engineer");
  await logIn(other, "colleague");
  const authors = async (who) => [...new Set((await fleet.json("audit", "--who", who)).map((entry) => entry.who))];
  assert.deepEqual(await authors("sso:sub:engineer"), ["sso:sub:engineer:ana"]);
  assert.deepEqual(await authors("sso:sub:engineer:renamed"), ["sso:sub:engineer:ana"]);
  assert.deepEqual(await authors("sso:sub:colleague:ana"), []);

  await fleet.json("token", "revoke", "sso:sub:engineer:ana", "--yes");
  await assert.rejects(first.run("bulkhead status"), /session has ended/);
  await assert.rejects(second.run("bulkhead status"), /session has ended/);
  await other.run("bulkhead status");
});
