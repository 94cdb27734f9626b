"""What tenants and operators see of standbys and failovers: regions.py PROGRAMS DATA CASE"""

import json
import os
import subprocess
import sys
import threading
import time

from botocore.exceptions import BotoCoreError, ClientError
from clients.sse import INLINE, UNSTATED, Bucket, connect, equal, refusal
from moves import PROGRAMS, Tenant, ask, attempt, command, described, furnish, nodes, through_crashes, until

NEAR, FAR = "us-east-1", "far"


def far_cell():
    """Stamps the cell of the second region, once."""
    if all(cell["cell"] != FAR for cell in ask("cell", "list")):
        command("cell", "stamp", "--name", FAR, "--blueprint", "dev", "--region", FAR)


def start_far_away():
    """Starts the second region's nodes so that each call of the control plane takes 200 ms."""
    build = json.loads(subprocess.check_output([f"{PROGRAMS}/bulkhead", "about"]))["build"]
    command("node", "start", *nodes(FAR), env=os.environ | {"BULKHEAD_FLAWS": f"{build}=far:200"})


def standbys(tenant):
    return {one["cell"]: one for one in attempt("account", "standby") or [] if one["account_id"] == tenant.id}


def follows(tenant, cell):
    until(f"the standby in {cell} has everything", lambda: standbys(tenant).get(cell, {}).get("lag_changes") == 0)


def is_served(tenant):
    return until("the account is served", lambda: not refusal(tenant.s3.list_buckets))


def switchover():
    far_cell()
    tenant = Tenant("--bytes", "1073741824")
    files, _, _, is_whole = furnish(tenant)
    add = ["account", "standby", "add", tenant.id, "--in"]
    assert f"account regions {tenant.id} {NEAR} {FAR}" in command(*add, FAR, fails=True)
    assert "include that region" in command("account", "regions", tenant.id, FAR, fails=True)
    command("account", "regions", tenant.id, NEAR, FAR)
    assert "another region" in command(*add, NEAR, fails=True)
    assert "no complete standby" in command("account", "failover", tenant.id, fails=None)
    print(command(*add, FAR))
    assert standbys(tenant)[FAR]["in_sync"]["position"] > 0

    # A standby that is removed can be made again, and one whose account moves follows it from its new cell.
    command("account", "standby", "remove", tenant.id, FAR)
    until("the standby is deleted", lambda: not standbys(tenant))
    command(*add, FAR, "--wait=0")
    command("account", "move", tenant.id)
    equal(tenant.cell(), tenant.other)
    follows(tenant, FAR)

    files.put("late", b"body", UNSTATED)
    before = described(tenant)
    assert "nothing was lost" in command("account", "failover", tenant.id)
    equal(tenant.cell(), FAR)
    is_whole(before)
    follows(tenant, tenant.other)

    def is_back():
        failover = attempt("account", "unsent", tenant.id)
        return failover and failover["unsent"] is not None and standbys(tenant).get(FAR, {}).get("state") == "following"

    begin = lambda: attempt("account", "show", tenant.id) and attempt("account", "failover", tenant.id, "--force", "--to", tenant.other, "--wait=0")[0]["to"]
    crashes = through_crashes("move-step", begin, is_back)
    assert crashes >= 3, crashes
    is_served(tenant)
    equal((tenant.cell(), ask("account", "unsent", tenant.id)["changes"]), (tenant.other, []))
    is_whole(before)
    command("account", "standby", "remove", tenant.id, FAR)


class Load(threading.Thread):
    """Writes new keys, each twice, and deletes some. Ends with the first request that fails."""

    def __init__(self, tenant, bucket):
        super().__init__()
        self.tenant, self.bucket, self.acknowledged, self.unknown = tenant, bucket, {}, None
        self.start()

    def run(self):
        for number in range(100_000):
            self.unknown = key = f"{self.name}/{number // 3}"
            body = None if number % 9 == 8 else os.urandom([100, INLINE + 1][number % 2])
            try:
                self.bucket.put(key, body, UNSTATED) if body else self.tenant.s3.delete_object(**self.bucket.at(key))
            except (BotoCoreError, ClientError):
                return
            self.acknowledged[key] = body


def current(bucket, key):
    return None if refusal(bucket.s3.head_object, **bucket.at(key)) else bucket.s3.get_object(**bucket.at(key))["Body"].read()


def disaster():
    far_cell()
    command("node", "kill", *nodes(FAR))
    start_far_away()
    tenants = [Tenant("--apart", "regions") for _ in range(2)]
    buckets = [Bucket.create(tenant.s3, f"load-{tenant.id}") for tenant in tenants]
    tenants[0].s3.put_bucket_versioning(Bucket=buckets[0].name, VersioningConfiguration={"Status": "Enabled"})
    quiet = Tenant()
    s3, gone, spared, new = quiet.s3, *(f"{name}-{quiet.id}" for name in ("gone", "spared", "new"))
    Bucket.create(s3, gone), Bucket.create(s3, spared).put("deleted", b"body", UNSTATED)
    leaked = ask("key", "create", quiet.id)
    for tenant in [*tenants, quiet]:
        command("account", "regions", tenant.id, NEAR, FAR)
        until("the cell takes a standby", lambda: attempt("account", "standby", "add", tenant.id, "--in", FAR, "--wait=0"))
    for tenant in [*tenants, quiet]:
        follows(tenant, FAR)
    s3.delete_object(Bucket=spared, Key="deleted")
    follows(quiet, FAR)
    loads = [Load(tenant, bucket) for tenant, bucket in zip(tenants, buckets) for _ in range(2)]
    until("the load has run", lambda: all(len(load.acknowledged) > 30 for load in loads))
    print(command("account", "standby"))

    # The standbys get nothing of these changes.
    command("node", "kill", *nodes(FAR))
    s3.delete_bucket(Bucket=gone)
    s3.create_bucket(Bucket=new)
    command("key", "delete", quiet.id, leaked["access_key_id"])
    until("the name is free", lambda: not refusal(tenants[0].s3.create_bucket, Bucket=gone))
    command("node", "kill", *nodes("c1"), *nodes("c2"))
    start_far_away()
    for load in loads:
        load.join()
    assert "failover" in command("cell", "write-off", quiet.first, "--yes", fails=True)

    began = time.monotonic()
    print(command("account", "failover", "--region", NEAR, fails=None))
    for tenant in [*tenants, quiet]:
        equal(tenant.cell(), FAR)
        is_served(tenant)
    print(f"all accounts were served {time.monotonic() - began:.1f} s after the command")
    equal([bucket["Name"] for bucket in s3.list_buckets()["Buckets"]], [spared])
    equal(refusal(connect("s3", leaked["access_key_id"], leaked["secret_access_key"]).list_objects_v2, Bucket=spared)[0], 403)
    s3.create_bucket(Bucket=new)
    after = {load: {key: current(load.bucket, key) for key in load.acknowledged} for load in loads}
    Bucket(s3, spared).put("after", b"body", UNSTATED)
    assert "can be listed once" in command("account", "unsent", quiet.id)

    command("node", "start", *nodes("c1"), *nodes("c2"))
    for tenant in [*tenants, quiet]:
        follows(tenant, tenant.first)
    unsent = {tenant: ask("account", "unsent", tenant.id) for tenant in [*tenants, quiet]}
    print(command("account", "unsent", quiet.id), [one["unsent"] for one in unsent.values()])
    equal({(one["what"], one["bucket"] or one["name"]) for one in unsent[quiet]["changes"] if "setting" not in one["what"]}, {("bucket deleted", gone), ("bucket written", new), ("access key deleted", leaked["access_key_id"])})
    for load in loads:
        named = {one["name"] for one in unsent[load.tenant]["changes"] if (one["name"] or "").startswith(f"{load.name}/")}
        differing = {key for key, body in load.acknowledged.items() if after[load][key] != body}
        assert differing, "the test has lost nothing"
        # A key that was written and deleted again is named, and does not differ.
        equal(differing - {load.unknown}, {key for key in named - {load.unknown} if load.acknowledged[key] or after[load][key]}, "what is lost and what is named")

    # Nothing of what the first region had kept for itself comes back with it.
    print(command("account", "failover", "--region", FAR, fails=None))
    for load in loads:
        equal(load.tenant.cell(), load.tenant.first)
        equal({key: current(load.bucket, key) for key in load.acknowledged}, after[load])
    equal([one["Key"] for one in s3.list_objects_v2(Bucket=spared)["Contents"]], ["after"])
    equal([bucket["Name"] for bucket in s3.list_buckets()["Buckets"]], [new, spared])


if __name__ == "__main__":
    globals()[sys.argv[3]]()
