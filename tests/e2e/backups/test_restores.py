"""Restores and failovers together with replication, lifecycle rules and the deletion of KMS keys."""

import json
from pathlib import Path

import pytest
from support.fleet import moment, one_cell, read, wait

OLD_VERSIONS = {
    "Rules": [{"ID": "old", "Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}]
}


@pytest.mark.shared
def test_a_replica_keeps_its_legal_hold_and_follows_a_restore(fleet):
    source, vault = fleet.account("hold-source"), fleet.account("hold-vault")
    source.bucket("hold-source", versions=True)
    vault.bucket("hold-vault", lock=True)
    wait("the undo log", lambda: fleet.json("account", "undo-log", source.id)["days"])
    before_rule = moment()
    role = source.replicate("hold-source", "hold-vault")
    actions = ["s3:ReplicateObject", "s3:ReplicateTags", "s3:ReplicateDelete"]
    allow = {"Effect": "Allow", "Principal": {"AWS": role}, "Action": actions, "Resource": "arn:aws:s3:::hold-vault/*"}
    vault.s3.put_bucket_policy(Bucket="hold-vault", Policy=json.dumps({"Version": "2012-10-17", "Statement": [allow]}))
    replica = {
        "Bucket": "hold-vault",
        "Key": "k",
        "VersionId": source.s3.put_object(Bucket="hold-source", Key="k", Body=b"evidence")["VersionId"],
    }
    wait("the replica", lambda: read(vault.s3, "hold-vault", "k") == b"evidence")
    vault.s3.put_object_legal_hold(**replica, LegalHold={"Status": "ON"})
    source.s3.put_object_tagging(Bucket="hold-source", Key="k", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    wait("the tags", lambda: vault.s3.get_object_tagging(**replica)["TagSet"])
    assert vault.s3.head_object(**replica).get("ObjectLockLegalHoldStatus") == "ON"

    fleet.run("account", "rewind", source.id, "--at", before_rule, "--bucket", "hold-source", "--yes")
    assert source.s3.get_bucket_replication(Bucket="hold-source")["ReplicationConfiguration"]["Role"] == role
    wait("the replicated deletion", lambda: read(vault.s3, "hold-vault", "k") == "NoSuchKey")


@one_cell
def test_a_revived_rule_waits_for_confirmation_and_a_restore_can_be_cancelled(fleet):
    tenant = fleet.account("tenant")
    fleet.run("setting", "set", "cell.lifecycle-day-seconds", 1, "--expected-version", 0, "--bake-seconds", 0)
    for bucket in ("data", "witness"):
        tenant.bucket(bucket, versions=True)
        tenant.s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=OLD_VERSIONS)

    def old_version(bucket):
        version = tenant.s3.put_object(Bucket=bucket, Key="k", Body=b"old")["VersionId"]
        tenant.s3.put_object(Bucket=bucket, Key="k", Body=b"new")
        return lambda: read(tenant.s3, bucket, "k", VersionId=version)

    wait("the undo log", lambda: fleet.json("account", "undo-log", tenant.id)["days"])
    then = moment()
    tenant.s3.delete_bucket_lifecycle(Bucket="data")
    wanted = old_version("data")
    restore = ("account", "rewind", tenant.id)
    shown = fleet.run(*restore, "--at", then, "--show").output
    done = fleet.run(*restore, "--at", then, "--yes").output
    # Each pass visits `data` first, and the second one begins after the version there was due.
    for _ in range(2):
        witness = old_version("witness")
        wait("a lifecycle pass", lambda witness=witness: witness() == "NoSuchVersion")
    assert wanted() == b"old"
    assert "data/old" in shown and f"bulkhead account timers {tenant.id} --confirm" in done
    assert "no bucket" in fleet.fails("account", "timers", tenant.id, "--confirm", "--bucket", "unknown")
    fleet.run("account", "timers", tenant.id, "--confirm")
    wait("the confirmed rule", lambda: wanted() == "NoSuchVersion")

    assert "already finished" in fleet.fails(*restore, "--cancel")
    tenant.bucket("files")
    then = moment()
    tenant.fill("files", 100, size=10)
    fleet.run(*restore, "--at", then, "--bucket", "files", "--yes", "--wait", 0)
    # The restore may finish first. The report must be true in both cases.
    cancel = fleet.run(*restore, "--cancel", "--json", check=False)
    report = json.loads(cancel.stdout)
    assert report["ended"] and report["cancelled"] == (cancel.returncode == 0)
    assert tenant.s3.list_objects_v2(Bucket="files")["KeyCount"] == 100 - report["counts"]["deleted"]


def test_timers_restart_after_a_backup_restore_and_a_forced_failover_but_not_after_a_planned_one(fleet):
    tenant = fleet.account("tenant")
    kms = tenant.client("kms")
    key = kms.create_key()["KeyMetadata"]["KeyId"]
    kms.schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
    tenant.bucket("data", versions=True)
    tenant.s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration=OLD_VERSIONS)

    def deletion_date():
        return wait("the key", lambda: kms.describe_key(KeyId=key)["KeyMetadata"]["DeletionDate"])

    def paused():
        return [(one["bucket"], one["rules"]) for one in fleet.json("account", "timers", tenant.id)[0]["paused_rules"]]

    def assert_restarted(done):
        assert deletion_date() > scheduled
        assert paused() == [("data", ["old"])]
        assert key in done.output and f"bulkhead account timers {tenant.id} --confirm" in done.output

    scheduled = deletion_date()
    fleet.backup_target()
    fleet.run("backup", "start", tenant.id)
    fleet.standby(tenant)
    fleet.run("account", "failover", tenant.id, "--yes")
    assert deletion_date() == scheduled

    wait("the standby in the first region", lambda: fleet.json("account", "standby"))
    fleet.caught_up()
    assert_restarted(fleet.run("account", "failover", tenant.id, "--force", "--yes"))
    wait("the record of the failover", lambda: any(Path(fleet.backups, tenant.id).glob("history/left.c3.*")))

    fleet.purge(tenant)
    assert_restarted(fleet.run("backup", "restore", tenant.id))
