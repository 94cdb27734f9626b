"""A standalone server that returns to a snapshot, or that runs beside a copy of itself."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from support.errors import OK, outcome
from support.fleet import wait
from support.identities import create_user
from support.policies import allow, policy
from support.signals import problems
from support.standalone import Server

READER = Path(__file__).parents[3] / "deploy/package/read-backup"
OLDER_COPY = "older-copy"


def back_up(server, account, key, body):
    account.on(server).s3.put_object(Bucket="data", Key=key, Body=body)
    server.run("backup", "start", account.id)


def stopped_copy(server):
    """Copies the directory while the server is stopped."""
    copy = Server(server.programs)
    server.others.append(copy)
    assert server.stop() == 0
    shutil.copytree(server.data, copy.data, symlinks=True)
    return copy


def backed_up_keys(server, account):
    command = [sys.executable, READER, server.backups, server.backup_key, account.id]
    return set(subprocess.check_output(command, text=True).split()[1::2])


def newest_claim(server):
    return max(Path(server.backups, "owners").glob("*.json"))


def files(directory):
    return set(Path(directory).rglob("*"))


def test_server_that_returns_to_a_snapshot_is_a_recovery(server):
    account = server.account("team")
    account.bucket("data")
    rule = {"ID": "expiry", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 30}}
    account.s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": [rule]})
    user = create_user(account, "user", policy(allow()))
    server.backup_target()
    back_up(server, account, "old", b"old")
    rotated = server.account("rotated")
    rotated_user = create_user(rotated, "user", policy(allow()))
    snapshot = stopped_copy(server)

    server.start()
    assert OLDER_COPY not in problems(server)
    assert outcome(user.s3.list_objects_v2, Bucket="data") == OK
    account.client("iam").delete_access_key(UserName="user", AccessKeyId=user.key["access_key_id"])
    back_up(server, account, "abandoned", b"abandoned")
    later = server.account("later")
    server.run("backup", "start", later.id)

    # One account's revocation is written with a key that the snapshot lacks.
    key_file = Path(server.backup_key)
    old_key = key_file.read_text()
    new_keys = f"{os.urandom(32).hex()}\n{old_key}"
    key_file.write_text(new_keys)
    rotated.client("iam").delete_access_key(UserName="user", AccessKeyId=rotated_user.key["access_key_id"])
    server.run("backup", "start", rotated.id)
    assert server.stop() == 0
    key_file.write_text(old_key)
    target_files = files(server.backups)

    snapshot.start()
    assert outcome(user.on(snapshot).s3.list_objects_v2, Bucket="data") == "InvalidAccessKeyId"
    assert "expiry" in snapshot.run("account", "timers", account.id).output
    assert problems(snapshot).keys() & {OLDER_COPY, "operation-stuck"} == {OLDER_COPY}
    assert "backup take-over" in snapshot.fails("backup", "start", account.id)

    assert outcome(rotated_user.on(snapshot).s3.list_buckets) != OK
    assert "recovery-file unpack" in snapshot.run("health", check=False).stdout
    assert "has been rotated" in snapshot.fails("backup", "take-over", "--yes")
    key_file.write_text(new_keys)
    snapshot.run("backup", "target", server.backups, "--key-file", key_file, "--drill-days", 0)
    wait("the revocations", lambda: "recovery-file unpack" not in snapshot.run("health", check=False).stdout)
    wait("the resumed account", lambda: outcome(rotated.on(snapshot).s3.list_buckets) == OK)
    assert outcome(rotated_user.on(snapshot).s3.list_buckets) == "InvalidAccessKeyId"

    snapshot.run("backup", "detach")
    assert OLDER_COPY not in problems(snapshot)
    assert "detached" in snapshot.fails("backup", "start", account.id)
    assert files(server.backups) == target_files

    assert f"backup restore {later.id}" in snapshot.run("backup", "take-over", "--yes").output
    back_up(snapshot, account, "new", b"new")
    snapshot.run("backup", "drill", account.id)
    assert backed_up_keys(server, account) == {"data/old", "data/new"}
    assert {file for file in target_files if file.suffix == ".index"} <= files(server.backups)
    wait("the kept backup", lambda: "backup of" in snapshot.run("account", "timers", account.id).output)


def test_copy_that_runs_beside_its_original_leaves_the_backups_alone(server):
    account = server.account("team")
    account.bucket("data")
    server.backup_target()
    back_up(server, account, "real", b"real")
    copy = stopped_copy(server)

    # Both have the same state, so whichever starts first is the original.
    server.start()
    copy.start()
    assert OLDER_COPY in problems(copy)
    account.on(copy).s3.put_object(Bucket="data", Key="test", Body=b"test")
    assert "older copy" in copy.fails("backup", "start", account.id)

    first_later_claim = int(newest_claim(server).stem) + 1
    back_up(server, account, "later", b"later")
    assert OLDER_COPY not in problems(server)
    assert backed_up_keys(server, account) == {"data/real", "data/later"}

    # read-backup ignores what was written under a disowned claim.
    assert server.stop() == 0
    claim = newest_claim(server)
    record = json.loads(claim.read_text()) | {"disowned": [[first_later_claim, int(claim.stem)]]}
    claim.unlink()
    claim.write_text(json.dumps(record))
    assert backed_up_keys(server, account) == {"data/real"}
