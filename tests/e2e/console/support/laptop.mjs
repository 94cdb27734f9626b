// A machine on which a person runs `bulkhead login`.

import { execFile } from "node:child_process";
import { mkdtemp, readFile, writeFile } from "node:fs/promises";
import { promisify } from "node:util";
import { fleet, see, until } from "./console.mjs";
import { DEADLINE } from "./fleet.mjs";
import { Provider } from "./provider.mjs";

/** A home directory without a fleet or credentials. Its `$BROWSER` only writes the URL to a file. */
export class Laptop {
  static async create(page) {
    const home = await mkdtemp(`${fleet.dir}/laptop-`);
    await writeFile(`${home}/browser`, `#!/bin/sh\nprintf %s "$1" >"$HOME/url"\n`, { mode: 0o755 });
    const PATH = `${fleet.programs}:${process.env.PATH}`;
    const env = { PATH, HOME: home, BROWSER: `${home}/browser`, AWS_EC2_METADATA_DISABLED: "true" };
    return Object.assign(new Laptop(), { page, home, env, file: `${home}/.local/state/bulkhead/logins.json` });
  }

  async run(command) {
    const [program, ...words] = command.split(" ");
    return (await promisify(execFile)(program, words, { cwd: this.home, env: this.env, timeout: DEADLINE })).stdout;
  }

  /** `beforeVisit` may change the sign-in URL. */
  async logIn(user, flags, beforeVisit) {
    await writeFile(`${this.home}/url`, "");
    await this.page.context().clearCookies();
    const finished = this.run(`bulkhead login --console ${fleet.consoleUrl} ${flags}`);
    const url = new URL(await Promise.race([finished, until("the URL", () => readFile(`${this.home}/url`, "utf8"))]));
    await beforeVisit?.(url.searchParams);
    await this.page.goto(url.href);
    await Provider.logIn(this.page, user);
    await see(this.page, "return to the terminal");
    return finished;
  }

  async editLogins(change) {
    const logins = JSON.parse(await readFile(this.file, "utf8"));
    change(logins);
    await writeFile(this.file, JSON.stringify(logins));
  }

  expireIn(minutes) {
    const time = new Date(Date.now() + minutes * 60_000).toISOString();
    return this.editLogins(({ tenants }) => (tenants[0].credentials.Expiration = time));
  }
}
