// `bulkhead login` with a real identity provider, a browser and the AWS CLI.

import assert from "node:assert/strict";
import { mkdir, stat, writeFile } from "node:fs/promises";
import { fleet, journey, setUp, until } from "./support/console.mjs";
import { Laptop } from "./support/laptop.mjs";
import { Provider } from "./support/provider.mjs";

const provider = new Provider();
setUp({ prepare: () => provider.start(fleet) });

journey("a tenant signs in from a terminal and uses the AWS CLI", async (page) => {
  const [root, laptop] = [await fleet.account(), await Laptop.create(page)];
  await provider.trust(root, { reader: "analysts", builder: "engineers" });
  await root.bucket("reports");
  const account = `--account ${root.id}`;
  await assert.rejects(laptop.logIn("visitor", account), /no role of account .* groups: \["guests"\]/s);
  await assert.rejects(laptop.logIn("engineer", account), /specify --role with one of: builder, reader/);
  const [line] = (await laptop.logIn("engineer", `${account} --role builder`)).match(/^credential_process = .*/m);
  assert.equal((await stat(laptop.file)).mode & 0o777, 0o600);

  await mkdir(`${laptop.home}/.aws`);
  await writeFile(`${laptop.home}/.aws/config`, `[default]\nregion = us-east-1\n${line}\n`);
  const endpoint = `--endpoint-url ${fleet.s3Url}`;
  await laptop.run(`aws ${endpoint} s3 cp .aws/config s3://reports/config`);
  const audited = async () => (await fleet.json("audit", "--bucket", "reports", "--object", "config")).changes[0];
  assert.match((await until("the audit entry", audited)).person, / sub=engineer email=engineer@example.org$/);
  await laptop.run(`bulkhead dedup enable s3://reports ${endpoint}`);
  await laptop.run(`bulkhead archive create .aws s3://reports/settings ${endpoint}`);

  assert.match(await laptop.run("bulkhead logout --console http://127.0.0.1"), /no saved login/);
  await laptop.run(`cp ${laptop.file} stolen.json`);
  assert.match(await laptop.run("bulkhead logout"), /Removed 1 login/);
  const advice = /not signed in.\nTo sign in, run: bulkhead login --console/;
  await assert.rejects(laptop.run(`aws ${endpoint} s3 ls`), advice);
  await assert.rejects(laptop.run(`bulkhead archive list s3://reports ${endpoint}`), advice);
  await laptop.run(`cp stolen.json ${laptop.file}`);
  await assert.rejects(laptop.run(`aws ${endpoint} s3 ls`), /InvalidToken/);
});

journey.variant("credentials are renewed once for all callers, while the provider agrees", async (page) => {
  const [root, laptop] = [await fleet.account(), await Laptop.create(page)];
  await provider.trust(root, { reader: "analysts" });
  provider.users.contractor = ["analysts"];
  const report = JSON.parse(await laptop.logIn("contractor", `--account ${root.id} --json`));
  const key = async () => JSON.parse(await laptop.run(report.credential_process)).AccessKeyId;
  const first = await key();
  assert.equal(await key(), first);

  await laptop.expireIn(5);
  const [renewed, ...others] = new Set(await Promise.all(Array.from({ length: 8 }, key)));
  assert.deepEqual(others, []);
  assert.notEqual(renewed, first);

  provider.users.contractor = [];
  await laptop.expireIn(5);
  assert.equal(await key(), renewed, "credentials stay in use until they expire");
  await laptop.expireIn(0);
  await assert.rejects(key(), /cannot be renewed: .*Not authorized.*To sign in/s);
  provider.users.contractor = ["analysts"];
  assert.notEqual(await key(), renewed, "the refresh token of a failed renewal was kept");

  delete provider.users.contractor;
  await laptop.expireIn(0);
  await assert.rejects(key(), /cannot be renewed: .*To sign in/s);
  await laptop.editLogins(({ tenants }) => delete tenants[0].refresh_token);
  await assert.rejects(key(), /valid only until .*To sign in/s);
});

journey("a response that belongs to another login is refused", async (page) => {
  const laptop = await Laptop.create(page);
  const withChanged = (name) => laptop.logIn("engineer", "--operator", (query) => query.set(name, "x".repeat(43)));
  await assert.rejects(withChanged("nonce"), /issued for another login/);
  await assert.rejects(withChanged("code_challenge"), /cannot complete the sign-in/);
  await assert.rejects(laptop.logIn("nobody", "--operator"), /refused the sign-in: unknown user/);
  await assert.rejects(stat(laptop.file), /ENOENT/);

  const port = fleet.port + 109;
  await laptop.logIn("engineer", `--operator --port ${port}`, async (query) => {
    assert.equal(query.get("redirect_uri"), `http://127.0.0.1:${port}/callback`);
    assert.equal((await fetch(`${query.get("redirect_uri")}?state=other&code=other`)).status, 400);
  });
});

journey("an operator's commands go through the console, and only there", async (page) => {
  const laptop = await Laptop.create(page);
  await assert.rejects(laptop.logIn("analyst", "--operator"), /cannot sign in as an operator/);
  assert.match(await laptop.logIn("engineer", "--operator"), /as sso:engineer@example.org with the role operator/);
  await laptop.run("bulkhead account create --name remote --email remote@example.org");
  assert.match(await laptop.run("bulkhead audit --account remote"), /sso:engineer@example.org/);

  const noToken = /cannot load the API token/;
  for (const flag of [`--endpoint 127.0.0.1:${fleet.port + 2}`, "--data other", "--token-file other"]) {
    await assert.rejects(laptop.run(`bulkhead status ${flag}`), noToken);
  }
  await laptop.run("mkdir .bulkhead");
  await assert.rejects(laptop.run("bulkhead status"), noToken);
  await laptop.run("rmdir .bulkhead");

  await laptop.run(`cp ${laptop.file} stolen.json`);
  await laptop.run("bulkhead logout");
  await laptop.run(`cp stolen.json ${laptop.file}`);
  await assert.rejects(laptop.run("bulkhead status"), /session has ended/);

  await laptop.logIn("engineer", "--operator");
  await laptop.run("bulkhead status");
  await fleet.json("token", "revoke", "sso:engineer@example.org", "--yes");
  await assert.rejects(laptop.run("bulkhead status"), /session has ended.\nTo sign in, run: .* --operator/);
  await laptop.run("bulkhead logout");
  await assert.rejects(laptop.run("bulkhead status"), noToken);
});
