"""What tenants and operators see of moves: moves.py PROGRAMS DATA CASE"""

import datetime
import json
import os
import shutil
import subprocess
import sys
import time
import uuid

import boto3
from clients.sse import CHUNK, CONFIG, INLINE, PART, UNSTATED, Bucket, all_kinds, connect, equal, fetch, policy, refusal

PROGRAMS, DATA, CASE = sys.argv[1:]
MOVER = "control-plane-1"


def command(*words, fails=False, env=None):
    """With `fails=None` the command may fail or not."""
    done = subprocess.run([f"{PROGRAMS}/bulkhead", "--data", DATA, *words], capture_output=True, text=True, env=env)
    assert fails in (None, done.returncode != 0), (words, done.stdout, done.stderr)
    return done.stderr if fails else done.stdout


def ask(*words):
    return json.loads(command("--json", *words))


def until(what, look):
    deadline = time.monotonic() + 90
    while not (found := look()):
        assert time.monotonic() < deadline, f"never seen: {what}\n{command('account', 'moves', fails=None)}{command('health', fails=None)}"
        time.sleep(0.2)
    return found


class Tenant:
    def __init__(self, *options):
        name = uuid.uuid4().hex
        made = ask("account", "create", "--name", name, "--email", f"{name}@example.com", *options)
        self.id, self.first = made["account_id"], made["cell"]
        self.other = {"c1": "c2", "c2": "c1"}.get(self.first)
        self.s3, self.iam, self.sts, self.kms = (connect(of, made["access_key_id"], made["secret_access_key"]) for of in ("s3", "iam", "sts", "kms"))
        until("the router knows the account", lambda: not refusal(self.s3.list_buckets))

    def cell(self):
        return ask("account", "show", self.id)["cell"]

    def copies(self):
        return [copy["cell"] for copy in ask("account", "moves")["copies"] if copy["account_id"] == self.id]


def plain(answer):
    return {name: value for name, value in answer.items() if name != "ResponseMetadata"}


def described(tenant):
    """Every answer that must be the same in any cell."""
    s3, iam, kms = tenant.s3, tenant.iam, tenant.kms
    found = {call.__name__: plain(call()) for call in (s3.list_buckets, iam.list_users, iam.list_roles, kms.list_keys, kms.list_aliases)}
    for bucket in [{"Bucket": bucket["Name"]} for bucket in found["list_buckets"]["Buckets"]]:
        settings = "policy tagging cors versioning encryption lifecycle_configuration acl".split()
        for name in ["list_object_versions", "list_multipart_uploads", "get_object_lock_configuration"] + [f"get_bucket_{of}" for of in settings]:
            call = getattr(s3, name)
            found[bucket["Bucket"], name] = refusal(call, **bucket) or plain(call(**bucket))
        for upload in found[bucket["Bucket"], "list_multipart_uploads"].get("Uploads", []):
            found[upload["UploadId"]] = plain(s3.list_parts(**bucket, Key=upload["Key"], UploadId=upload["UploadId"]))
    shown = ask("account", "show", tenant.id)
    return found | {name: shown[name] for name in ("quota", "limits", "state")}


def furnish(tenant):
    """Gives the account all that it can have. Returns its buckets, its unfinished upload, and a check that all is there."""
    s3, iam = tenant.s3, tenant.iam
    command("account", "limits", tenant.id, "--read-requests", "777")
    files, locked = Bucket.create(s3, f"files-{tenant.id}"), Bucket(s3, f"locked-{tenant.id}")
    s3.create_bucket(Bucket=locked.name, ObjectLockEnabledForBucket=True)
    objects = {f"{kind.name}/{size}": (os.urandom(size), kind) for kind in all_kinds(files, tenant.kms) for size in (0, 100, INLINE + 1, CHUNK + 1)}
    for key, (body, kind) in objects.items():
        files.put(key, body, kind, Tagging="t=v", Metadata={"m": "v"})
    s3.put_bucket_tagging(Bucket=files.name, Tagging={"TagSet": [{"Key": "t", "Value": "v"}]})
    s3.put_bucket_cors(Bucket=files.name, CORSConfiguration={"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]})
    rule = {"ID": "r", "Status": "Enabled", "Filter": {"Prefix": "old/"}, "Expiration": {"Days": 9}}
    s3.put_bucket_lifecycle_configuration(Bucket=files.name, LifecycleConfiguration={"Rules": [rule]})
    s3.put_bucket_policy(Bucket=files.name, Policy=policy({"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": f"arn:aws:s3:::{files.name}/denied"}))
    tomorrow = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
    kept = locked.put("k", b"first", UNSTATED, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=tomorrow)["VersionId"]
    locked.put("k", b"second", UNSTATED)
    s3.delete_object(**locked.at("k"))
    parts, upload = [os.urandom(PART), b"last"], files.begin("in parts", UNSTATED)
    etags = files.send_parts(upload, parts[:1], UNSTATED)

    reads = policy({"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"})
    iam.create_user(UserName="ada")
    iam.put_user_policy(UserName="ada", PolicyName="reads", PolicyDocument=reads)
    key = iam.create_access_key(UserName="ada")["AccessKey"]
    trust = policy({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": tenant.id}})
    role = iam.create_role(RoleName="reader", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    iam.put_role_policy(RoleName="reader", PolicyName="reads", PolicyDocument=reads)
    made = tenant.sts.assume_role(RoleArn=role, RoleSessionName="before")["Credentials"]
    session = boto3.client("s3", aws_access_key_id=made["AccessKeyId"], aws_secret_access_key=made["SecretAccessKey"], aws_session_token=made["SessionToken"], config=CONFIG)
    url = s3.generate_presigned_url("get_object", locked.at("k") | {"VersionId": kept})

    def is_whole(before):
        now = described(tenant)
        for name in before | now:
            equal(now.get(name), before.get(name), name)
        for name, (body, kind) in objects.items():
            equal(files.expect(name, body, kind)["Metadata"], {"m": "v"})
        for client in (connect("s3", key["AccessKeyId"], key["SecretAccessKey"]), session):
            Bucket(client, files.name).expect(f"{UNSTATED.name}/100", *objects[f"{UNSTATED.name}/100"])
            equal(refusal(client.put_object, **files.at("k"), Body=b""), (403, "AccessDenied"))
        equal(refusal(s3.delete_object, **locked.at("k"), VersionId=kept), (403, "AccessDenied"))
        equal(refusal(s3.put_object, **files.at("denied"), Body=b""), (403, "AccessDenied"))
        assert b"first" in fetch("GET", url)

    return files, locked, (upload, parts, etags), is_whole


def everything():
    tenant = Tenant("--bytes", "1073741824")
    s3, iam, (files, locked, (upload, parts, etags), is_whole) = tenant.s3, tenant.iam, furnish(tenant)

    def stored():
        """What each bucket holds."""
        buckets = ask("usage", tenant.id)["accounts"][0]["buckets"]
        return {of["bucket"]: [of["periods"][-1][name] for name in ("bytes", "objects", "versions", "uploads")] for of in buckets if of["bucket"]}

    before, held = described(tenant), stored()
    assert "Nothing was changed" in command("account", "move", tenant.id, "--dry-run")
    equal(tenant.cell(), tenant.first)
    assert "there already" in command("account", "move", tenant.id, "--to", tenant.first, fails=True)
    assert "Moved " in command("account", "move", tenant.id)
    equal((tenant.cell(), tenant.copies(), stored()), (tenant.other, [tenant.first], held))
    is_whole(before)

    etags.append(s3.upload_part(**upload, PartNumber=2, Body=parts[1])["ETag"])
    files.complete(upload, etags)
    locked.put("k", b"third", UNSTATED)
    Bucket.create(s3, f"later-{tenant.id}").put("k", b"later", UNSTATED)
    iam.create_user(UserName="grace")
    before = described(tenant)
    command("account", "moves", "undo", tenant.id)
    equal((tenant.cell(), tenant.copies()), (tenant.first, [tenant.other]))
    command("account", "moves", "release", tenant.id, "--yes")
    until("the copy is deleted", lambda: not tenant.copies())
    is_whole(before)
    files.expect("in parts", b"".join(parts), UNSTATED)
    print(command("account", "moves", "undo", tenant.id, fails=True))


def nodes(cell):
    return [f"{cell}-{node}" for node in (1, 2, 3)]


def restart_mover(fail_point=None):
    command("node", "kill", MOVER)
    command("node", "start", MOVER, env=os.environ | ({"BULKHEAD_FAIL_POINT": fail_point} if fail_point else {}), fails=None)


def is_mover_dead():
    return not any(row["alive"] for row in ask("node", "list") if row["name"] == MOVER)


def through_crashes(point, begin, is_done):
    """Has the control plane abort after each step at this fail point, until the work is done. Returns the number of crashes."""
    # Without a worker process, the control plane takes every step itself.
    command("node", "stop", "worker-1")
    restart_mover(f"{point}:1")
    until("the work has begun", lambda: begin() or is_mover_dead())
    crashes = 0
    # A step may be repeated after a crash, so each run gets one step further.
    while until("a crash or the end", lambda: "crash" if is_mover_dead() else is_done()) == "crash":
        crashes += 1
        assert crashes < 20, "the work does not end"
        restart_mover(f"{point}:{crashes + 1}")
    restart_mover()
    until("the control plane is back", lambda: attempt("account", "list") is not None)
    command("node", "start", "--wait=0", "worker-1")
    return crashes


def attempt(*words):
    """The answer, or `None` if the command fails."""
    return json.loads(command("--json", *words, fails=None) or "null")


def move_until(tenant, point):
    """Begins a move, and returns when the control plane has died at a fail point."""
    restart_mover(f"{point}:1")

    def is_dead():
        # A control plane that has just started may refuse. And it may abort before it has answered.
        command("account", "move", tenant.id, "--to", tenant.other, "--wait=0", fails=None)
        return is_mover_dead()

    until("the control plane aborts", is_dead)
    command("node", "kill", MOVER)


def lost_directory():
    moved, fenced = Tenant(), Tenant()
    buckets = [Bucket.create(tenant.s3, f"lost-{tenant.id}") for tenant in (moved, fenced)]
    for bucket in buckets:
        bucket.put("before", b"body", UNSTATED)
    older = f"{DATA}/{moved.id}.copy"
    command("control-plane", "backup", older)
    command("account", "move", moved.id, "--to", moved.other)
    buckets[0].put("after", b"body", UNSTATED)
    move_until(fenced, "move-fenced")

    for source in (older, "--from-cells"):
        command("node", "kill", MOVER)
        shutil.rmtree(f"{DATA}/control-plane")
        # A router that starts asks for the whole table first, and refuses one that is older than its own.
        command("node", "stop", "router-1")
        command("node", "start", "--wait=0", "router-1")
        restored = ask("control-plane", "recover", source)
        equal((restored["whole"], restored["conflicts"], moved.cell(), fenced.cell()), (True, [], moved.other, fenced.first), source)
    until("the fenced account moves", lambda: "Moved " in command("account", "move", fenced.id, "--to", fenced.other, fails=None))
    # The copy that the directory has forgotten is in nobody's way.
    command("account", "move", moved.id, "--to", moved.first)
    for bucket, key in [(buckets[0], "before"), (buckets[0], "after"), (buckets[1], "before")]:
        until("the router knows the account", lambda: not refusal(bucket.s3.head_object, **bucket.at(key)))
        bucket.expect(key, b"body", UNSTATED)


def hindrances():
    tenant = Tenant()
    bucket = Bucket.create(tenant.s3, f"hindered-{tenant.id}")
    bucket.put("k", b"body", UNSTATED)
    accounts = ask("cell", "show", tenant.other)["accounts"]

    # The target dies after the first step, so the move cannot end.
    move_until(tenant, "move-step")
    command("node", "kill", *nodes(tenant.other))
    command("node", "start", "--wait=0", MOVER)
    until("the move says what holds it up", lambda: f"cell {tenant.other}: " in command("account", "moves", fails=None))
    bucket.put("meanwhile", b"body", UNSTATED)
    print(command("account", "moves", "cancel", tenant.id))
    command("node", "start", *nodes(tenant.other))
    until("the copy is deleted", lambda: ask("cell", "show", tenant.other)["accounts"] == accounts)
    equal(tenant.cell(), tenant.first)

    until("the target takes accounts again", lambda: "Would move" in command("account", "move", tenant.id, "--dry-run", fails=None))
    # Each cell gets one of these, so neither can leave.
    [stuck] = [one for one in (Tenant("--apart", "pair"), Tenant("--apart", "pair")) if one.first == tenant.first]
    command("cell", "drain", tenant.first, "--wait=0")
    until("only one account is left", lambda: ask("cell", "show", tenant.first)["accounts"] == 1)
    until("the drain says why", lambda: "has an account in anti-affinity group pair" in command("account", "moves"))
    equal((tenant.cell(), stuck.cell()), (tenant.other, tenant.first))
    print(command("cell", "retire", tenant.first, "--yes", fails=True))
    command("cell", "open", tenant.first)
    for key in ("k", "meanwhile"):
        bucket.expect(key, b"body", UNSTATED)


if __name__ == "__main__":
    globals()[CASE]()
