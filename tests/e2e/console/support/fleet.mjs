// The fleet that test_browser.py provides, and accounts with clients from the AWS SDK.

import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { readFile } from "node:fs/promises";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { require } from "./packages.mjs";

/** Only a failing test waits this long. */
export const DEADLINE = Number(process.env.DEADLINE_SECONDS ?? 120) * 1000;
const SERVICES = ["S3", "IAM", "SQS", "STS"];

process.env.AWS_EC2_METADATA_DISABLED = "true";
process.env.AWS_SDK_JS_NODE_VERSION_SUPPORT_WARNING_DISABLED = "true";

/** Polls until `condition` returns a true value, and returns that value. */
export async function until(description, condition) {
  let cause;
  let pause = 100;
  for (const end = Date.now() + DEADLINE; Date.now() < end; await setTimeout(pause)) {
    // Many conditions start a process, so a long wait polls less often.
    pause = Math.min(1.15 * pause, 1000);
    try {
      const value = await condition();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
  }
  throw new Error(`timed out waiting for ${description}${cause ? `: ${cause}` : ""}`);
}

export class Fleet {
  programs = process.env.BULKHEAD_BIN_DIR;
  data = process.env.FLEET_DATA;
  port = Number(process.env.FLEET_PORT);
  s3Url = `http://127.0.0.1:${this.port}`;
  consoleUrl = `http://127.0.0.1:${this.port + 9}`;
  /** A directory for the test's own files. */
  dir = process.env.FLEET_DIR;
  /** The output of `dev up`. It is empty for the shared fleet. */
  greeting = process.env.FLEET_GREETING;

  /** Runs `bulkhead` and returns its standard output. */
  async run(...words) {
    const options = { cwd: this.dir, timeout: 600_000 };
    const running = promisify(execFile)(`${this.programs}/bulkhead`, ["--data", this.data, ...words], options);
    running.child.stdin.end();
    return (await running).stdout;
  }

  async json(...words) {
    return JSON.parse(await this.run(...words, "--json"));
  }

  async adminToken() {
    return (await readFile(`${this.data}/admin.token`, "utf8")).trim();
  }

  async account(name, ...flags) {
    const unique = `team-${randomUUID().slice(0, 8)}`;
    const details = ["--name", name ?? unique, "--email", `${unique}@example.org`, "--region", "us-east-1"];
    const created = await this.json("account", "create", ...details, ...flags);
    const root = new Identity(this, created.account_id, created.access_key_id, created.secret_access_key);
    await until("the account's key", () => root.s3.listBuckets({}));
    return root;
  }
}

/** An access key, with the SDK clients `s3`, `iam`, `sqs` and `sts`. `id` is the account's ID. */
class Identity {
  constructor(fleet, id, accessKeyId, secretAccessKey) {
    Object.assign(this, { fleet, id, accessKeyId, secretAccessKey });
    const credentials = { accessKeyId, secretAccessKey };
    const options = { endpoint: fleet.s3Url, region: "us-east-1", forcePathStyle: true, credentials, maxAttempts: 8 };
    for (const name of SERVICES) {
      const Client = require(`@aws-sdk/client-${name.toLowerCase()}`)[name];
      this[name.toLowerCase()] = new Client(options);
    }
  }

  /** Makes every node of the account's cell apply the changes so far. Nodes check sessions against their own copy. */
  async catchUp() {
    const { cell } = await this.fleet.json("account", "show", this.id);
    for (const node of [1, 2, 3]) {
      const { addresses } = JSON.parse(await readFile(`${this.fleet.data}/run/${cell}-${node}.json`, "utf8"));
      const direct = new Identity({ s3Url: `http://${addresses.s3}` }, this.id, this.accessKeyId, this.secretAccessKey);
      await direct.s3.listBuckets({});
    }
  }

  /** Creates a bucket with the given keys and bodies. */
  async bucket(Bucket, objects = {}) {
    await this.s3.createBucket({ Bucket });
    for (const [Key, Body] of Object.entries(objects)) await this.s3.putObject({ Bucket, Key, Body });
  }

  async read(Bucket, Key) {
    return Buffer.from(await (await this.s3.getObject({ Bucket, Key })).Body.transformToByteArray());
  }

  /** Creates a user whose inline policy `access` has the given statements. */
  async user(UserName, ...Statement) {
    await this.iam.createUser({ UserName });
    const PolicyDocument = JSON.stringify({ Version: "2012-10-17", Statement });
    if (Statement.length > 0) await this.iam.putUserPolicy({ UserName, PolicyName: "access", PolicyDocument });
    const { AccessKey } = await this.iam.createAccessKey({ UserName });
    await this.catchUp();
    return new Identity(this.fleet, this.id, AccessKey.AccessKeyId, AccessKey.SecretAccessKey);
  }
}
