"""What operators see of backups, restores and drills: backups.py PROGRAMS DATA CASE"""

import importlib.util
import os
import pwd
import subprocess
import sys
import time
from pathlib import Path

from clients.sse import CHUNK, MIB, UNSTATED, Bucket, equal, refusal
from moves import DATA, Tenant, ask, attempt, command, described, furnish, nodes, through_crashes, until

HERE = Path(DATA) / "backup-tests"
HERE.mkdir(exist_ok=True)
# The reader needs `cryptography`, which `.ci/clients` installs.
PYTHON = sys.executable if importlib.util.find_spec("cryptography") else f"{pwd.getpwuid(os.getuid()).pw_dir}/.cache/bulkhead/clients/bin/python3"


def written(name, text):
    (HERE / name).write_text(text)
    return str(HERE / name)


KEY = written("key", "0f" * 32)


def last(tenant):
    return next((one for one in (attempt("backup", "list") or {"accounts": []})["accounts"] if one["account_id"] == tenant.id), None)


def problems():
    return " ".join(f"{one['kind']}: {one['what']}" for one in attempt("health")["problems"])


def contents(bucket):
    return {one["Key"]: bucket.s3.get_object(**bucket.at(one["Key"]))["Body"].read() for one in bucket.s3.list_objects_v2(Bucket=bucket.name).get("Contents", [])}


def to_a_bucket():
    tenant, keeper = Tenant(), Tenant("--bytes", str(3 * MIB))
    made, store = ask("key", "create", keeper.id), f"store-{keeper.id}"
    keeper.s3.create_bucket(Bucket=store, ObjectLockEnabledForBucket=True)
    credentials = written("credentials", f"{made['access_key_id']}\n{made['secret_access_key']}\n")
    target = ["backup", "target", f"{keeper.s3.meta.endpoint_url}/{store}/fleet", "--key-file", KEY, "--credentials-file", credentials, "--drill-days=0", "--full-days=0"]
    assert "no backup target is set" in command("backup", "start", tenant.id, fails=True)
    assert "https://" in command("backup", "target", "ftp://localhost/b", "--key-file", KEY, fails=True)
    until("the router knows the key", lambda: attempt(*target, "--keep-days=0"))
    files = Bucket.create(tenant.s3, f"files-{tenant.id}")
    bodies = {"a/small": b"plain words", "a/large": os.urandom(4 * MIB), "b": os.urandom(CHUNK)}
    for key, body in bodies.items():
        files.put(key, body, UNSTATED, Tagging="t=v", Metadata={"m": "v"})

    print(command("backup", "start", tenant.id, fails=None))
    assert "quota" in last(tenant)["why"].lower(), last(tenant)
    until("health names the backup", lambda: "account-backup-old" in problems())
    equal(ask("backup", "list", tenant.id)[0]["points"], [])
    command("account", "quota", keeper.id, "--bytes", "none")
    # Each backup is a full one, and those before it are removed, with their versions.
    for _ in range(2):
        command("backup", "start", tenant.id)
    [point] = ask("backup", "list", tenant.id)[0]["points"]
    stored = lambda: keeper.s3.list_object_versions(Bucket=store, Prefix=f"fleet/{tenant.id}/")["Versions"]
    outside = lambda chain: [one["Key"] for one in stored() if chain not in one["Key"] and not one["Key"].endswith("/history/started")]
    equal(outside(point["chain"]), [])
    command(*target)
    print(command("backup", "start", tenant.id))
    equal({keeper.s3.head_object(Bucket=store, Key=key).get("ObjectLockMode") for key in outside(point["chain"])}, {"GOVERNANCE"})
    for one in stored():
        file = keeper.s3.get_object(Bucket=store, Key=one["Key"])["Body"].read()
        assert b"a/small" not in file and b"plain words" not in file

    files.put("a/small", b"ransom", UNSTATED)
    tenant.s3.delete_object(**files.at("a/large"))
    files.put("b", b"newer", UNSTATED)
    restore = ["backup", "restore", tenant.id, "--bucket", files.name]
    assert "has no bucket nonsense" in command(*restore, "--into", "nonsense", fails=True)
    assert "no such object" in command(*restore, "--key", "a/", fails=None)
    print(command(*restore, "--prefix", "a/"))
    equal(contents(files), bodies | {"b": b"newer"})
    equal(files.expect("a/large", bodies["a/large"], UNSTATED)["Metadata"], {"m": "v"})
    other = Bucket.create(tenant.s3, f"other-{tenant.id}")
    command(*restore, "--key", "b", "--into", other.name)
    equal(contents(other), {"b": bodies["b"]})
    print(command("backup", "drill", tenant.id), command("backup", "list"))
    command("account", "move", tenant.id, "--to", tenant.other)
    command("backup", "stop", tenant.id)
    assert "403" in command("backup", "remove", tenant.id, "--yes", fails=True), "object lock keeps them"


def lost_cell():
    command("cell", "stamp", "--name", "doomed", "--blueprint", "dev", "--region", "doomed")
    tenant, damaged = Tenant("--region", "doomed", "--region", "us-east-1", "--bytes", "1073741824"), Tenant("--region", "doomed", "--region", "us-east-1")
    for one in (tenant, damaged):
        if one.first != "doomed":
            command("account", "move", one.id, "--to", "doomed")
            command("account", "moves", "release", one.id)
    files, _, _, is_whole = furnish(tenant)
    files.put("deleted", b"body", UNSTATED)
    large = os.urandom(70 * MIB)
    files.put("large", large, UNSTATED)
    target = HERE / "target"
    settings = ["backup", "target", str(target), "--drill-days=0", "--key-file"]
    command(*settings, KEY)
    assert "does not match the backups" in command(*settings, written("wrong", "1e" * 32), fails=True)
    command(*settings, KEY, "--region", "abroad")
    assert "not an allowed region" in command("backup", "start", tenant.id, fails=None)
    command(*settings, KEY, "--region", "us-east-1")

    begin = lambda: attempt("backup", "start", tenant.id, "--wait=0")
    assert through_crashes("backup-step", begin, lambda: (last(tenant) or {}).get("last")) >= 4
    tenant.s3.delete_object(**files.at("deleted"))
    tenant.s3.put_object_tagging(**files.at("large"), Tagging={"TagSet": [{"Key": "t", "Value": "later"}]})
    files.put("later", b"body", UNSTATED)
    hurt = Bucket.create(damaged.s3, f"hurt-{damaged.id}")
    for key in ("missing", "flipped", "whole"):
        hurt.put(key, key.encode() * CHUNK, UNSTATED)
        command("backup", "start", "--cell", "doomed")
    before, points = described(tenant), ask("backup", "list", tenant.id)[0]["points"]
    assert sum(point["written"] for point in points if point["chain"] == points[-1]["chain"]) < 1.5 * len(large), "only what has changed"

    extracted = HERE / "extracted"
    read = subprocess.run([PYTHON, "../deploy/package/read-backup", target, KEY, tenant.id, "--extract", extracted], capture_output=True, text=True)
    assert all("only its client has the key" in line for line in read.stderr.splitlines()), read.stderr
    for one in tenant.s3.list_objects_v2(Bucket=files.name)["Contents"]:
        if not one["Key"].startswith("SSE-C"):
            assert (extracted / files.name / one["Key"]).read_bytes() == tenant.s3.get_object(**files.at(one["Key"]))["Body"].read(), one
    assert not (extracted / files.name / "deleted").exists()

    # Otherwise the failed drill would be followed by a full backup.
    command("backup", "stop", "--cell", "doomed")
    missing, flipped, _ = sorted((target / damaged.id).glob("*/packs/*.pack"), key=lambda pack: pack.stat().st_mtime_ns)
    missing.unlink()
    flipped.write_bytes(b"x" * 99 + flipped.read_bytes()[99:])
    assert f"{missing.name} is missing" in command("backup", "drill", damaged.id, fails=None)
    assert "write it off first" in command("backup", "restore", tenant.id, fails=True)
    command("node", "kill", *nodes("doomed"))
    command("cell", "write-off", "doomed", "--yes")

    # No drill begins while the restore is under way.
    is_restored = lambda: attempt("account", "show", tenant.id) and attempt("backup", "drill", tenant.id, "--wait=0")
    began = time.monotonic()
    assert through_crashes("backup-step", lambda: attempt("backup", "restore", tenant.id, "--wait=0"), is_restored) >= 3
    until("the account is served", lambda: not refusal(tenant.s3.head_bucket, Bucket=files.name))
    print(f"restored through all crashes after {time.monotonic() - began:.0f} s")
    is_whole(before)
    files.expect("large", large, UNSTATED)

    accounts = lambda: [one["account_id"] for one in ask("account", "list")]
    failed = command("backup", "restore", damaged.id, fails=None)
    assert "has failed" in failed and "--skip-damaged" in failed and damaged.id not in accounts(), failed
    rest = command("backup", "restore", "--cell", "doomed", "--skip-damaged", fails=None)
    print(rest)
    assert f"{hurt.name}/missing: " in rest and f"{hurt.name}/flipped: " in rest and f"{flipped.name} is damaged" in rest, rest
    until("the account is served", lambda: not refusal(damaged.s3.head_bucket, Bucket=hurt.name))
    equal(contents(hurt), {"whole": b"whole" * CHUNK})


globals()[sys.argv[3]]()
