// A real OpenID Connect provider on loopback, and the configuration that makes a fleet trust it.

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { once } from "node:events";
import { appendFile, readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { until } from "./fleet.mjs";
import { require } from "./packages.mjs";

/** The library's own pages load fonts from the internet. */
const LOGIN_PAGE = `<!doctype html><title>Log in</title>
<form method="post"><label>User name <input name="user"></label><button>Log in</button></form>`;

const OPERATORS = "bulkhead-operators";

export class Provider {
  name = "Example SSO";
  clientId = "bulkhead";
  /** The groups of each user, whose address is USER@example.org. Tests may change them. */
  users = { analyst: ["analysts"], engineer: ["analysts", "engineers", "on-call"], visitor: ["guests"] };
  /** The `preferred_username` of the users who have one. */
  userNames = {};
  /** The parameters of the latest authorization request. */
  request = {};

  /**
   * `behaviour` makes the provider imitate a product. All of its fields are optional: the issuer's `path`, the `client`
   * metadata, the accepted `scopes`, and the functions `claims(user, request)`, `refuses(request)`,
   * `issuesRefreshToken(request)` and `tokenFields(request)`.
   */
  constructor(behaviour = {}) {
    this.behaviour = behaviour;
  }

  /** Starts the provider, and adds it to the fleet with separate clients for tenants and operators. */
  async start(fleet) {
    await this.listen();
    const client = (id) => `issuer = "${this.issuer}"\nclient_id = "${id}"\n`;
    const entry = (name, only, id) => `\n[[console.providers]]\nname = "${name}"\nonly = "${only}"\n${client(id)}`;
    const entries =
      entry(this.name, "tenant", this.clientId) + entry(`${this.name} for operators`, "operator", OPERATORS);
    await configure(fleet, [this], entries, client(OPERATORS));
  }

  /** Registers the provider in an account, and creates roles with full access to S3: `{ROLE: GROUP}`. */
  async trust(root, roles, claim = "groups") {
    const created = await root.iam.createOpenIDConnectProvider({ Url: this.issuer, ClientIDList: [this.clientId] });
    for (const [RoleName, group] of Object.entries(roles)) {
      const statement = {
        Effect: "Allow",
        Action: "sts:AssumeRoleWithWebIdentity",
        Principal: { Federated: created.OpenIDConnectProviderArn },
        Condition: { "ForAnyValue:StringEquals": { [`${this.issuer.replace("http://", "")}:${claim}`]: group } },
      };
      const AssumeRolePolicyDocument = JSON.stringify({ Version: "2012-10-17", Statement: [statement] });
      await root.iam.createRole({ RoleName, AssumeRolePolicyDocument });
      await root.iam.attachRolePolicy({ RoleName, PolicyArn: "arn:aws:iam::aws:policy/AmazonS3FullAccess" });
    }
  }

  /** Completes the provider's login page. */
  static async logIn(page, user) {
    await page.getByLabel("User name").fill(user);
    await page.getByRole("button", { name: "Log in" }).click();
  }

  async listen() {
    const { path = "" } = this.behaviour;
    const server = createServer().unref().listen(0, "127.0.0.1");
    server.on("connection", (socket) => socket.unref());
    await once(server, "listening");
    this.issuer = `http://127.0.0.1:${server.address().port}${path}`;
    const { default: OidcProvider } = await import(require.resolve("oidc-provider"));
    this.oidc = new OidcProvider(this.issuer, this.#configuration());
    this.oidc.use(async (context, next) => {
      if (context.path.startsWith("/interaction/")) return this.#interact(context);
      if (context.path === "/auth") this.request = context.query;
      await next();
      if (context.path === "/token") Object.assign(context.body, this.behaviour.tokenFields?.(this.request));
    });
    const handle = this.oidc.callback();
    server.on("request", (request, response) => {
      request.originalUrl = request.url;
      request.url = request.url.replace(path.replace(/\/$/, ""), "");
      handle(request, response);
    });
  }

  #configuration() {
    const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
    const client = {
      client_id: this.clientId,
      // A native client may redirect to any loopback port, which covers both the console and `bulkhead login`.
      application_type: "native",
      redirect_uris: ["http://127.0.0.1/callback"],
      grant_types: ["authorization_code", "refresh_token"],
      token_endpoint_auth_method: "none",
      ...this.behaviour.client,
    };
    const claims = (sub) => ({
      sub,
      email: `${sub}@example.org`,
      email_verified: true,
      preferred_username: this.userNames[sub],
      groups: this.users[sub],
      ...this.behaviour.claims?.(sub, this.request),
    });
    const expiring = ["AccessToken", "AuthorizationCode", "Grant", "IdToken", "Interaction", "RefreshToken", "Session"];
    return {
      clients: [client, { ...client, client_id: OPERATORS }],
      jwks: { keys: [privateKey.export({ format: "jwk" })] },
      cookies: { keys: [randomUUID()] },
      claims: { openid: ["sub"], email: ["email", "email_verified"], profile: ["groups", "hd", "preferred_username"] },
      conformIdTokenClaims: false,
      features: { devInteractions: { enabled: false } },
      pkce: { required: () => true },
      issueRefreshToken: () => this.behaviour.issuesRefreshToken?.(this.request) ?? true,
      expiresWithSession: () => false,
      ttl: Object.fromEntries(expiring.map((kind) => [kind, 3600])),
      findAccount: (_, user) => this.users[user] && { accountId: user, claims: () => claims(user) },
      renderError: (context, error) => (context.body = error),
    };
  }

  async #interact(context) {
    if (context.method === "GET") {
      context.body = LOGIN_PAGE;
      return;
    }
    const { params } = await this.oidc.interactionDetails(context.req, context.res);
    const accountId = new URLSearchParams(await text(context.req)).get("user");
    let result = { error: "access_denied", error_description: "unknown user" };
    const { scopes, refuses } = this.behaviour;
    const hasUnknownScope = scopes && this.request.scope.split(" ").some((scope) => !scopes.includes(scope));
    const error = hasUnknownScope ? "invalid_scope" : refuses?.(this.request);
    if (error) {
      result = { error };
    } else if (this.users[accountId]) {
      const grant = new this.oidc.Grant({ accountId, clientId: params.client_id });
      grant.addOIDCScope(params.scope);
      result = { login: { accountId }, consent: { grantId: await grant.save() } };
    }
    context.status = 303;
    context.redirect(await this.oidc.interactionResult(context.req, context.res, result));
  }
}

/**
 * Restarts the router with `entries` in its configuration, and the control plane with `operatorClient`, whose group
 * `on-call` gets the role `operator`. Allows the cells to fetch the keys of `providers`.
 */
export async function configure(fleet, providers, entries, operatorClient) {
  await appendFile(`${fleet.data}/router.toml`, entries);
  await appendFile(`${fleet.data}/control-plane.toml`, `\n[sso]\n${operatorClient}roles = { on-call = "operator" }\n`);
  for (const name of ["control-plane-1", "router-1"]) {
    await fleet.run("node", "stop", name);
    await fleet.run("node", "start", name);
  }
  const hosts = providers.map(({ issuer }) => new URL(issuer).origin);
  await fleet.run("setting", "set", "cell.identity-provider-hosts", hosts.join(","), "--bake-seconds", "0");
  for (const file of await settingsFiles(fleet)) {
    await until(`the setting in ${file}`, async () => (await readFile(file, "utf8")).includes(hosts[0]));
  }
}

/** The files in which the nodes of all cells cache their settings. */
async function settingsFiles(fleet) {
  const cells = await fleet.json("cell", "list");
  return cells.flatMap(({ cell, nodes }) =>
    nodes.map(({ node }) => `${fleet.data}/cells/${cell}/${node}/data/settings.json`),
  );
}
