"""Imported version ids after a move, a failover, a rewind and a restore, and in a replica."""

from imports.answers import assert_same_bucket, list_versions, object_answers
from imports.command import Importer
from imports.contents import Bucket
from support.errors import error
from support.fleet import DEADLINE_SECONDS, moment, read, wait
from support.policies import tags

WAIT = ("--wait", DEADLINE_SECONDS)
# Each step deletes the versions of its own key.
STEPS = ["move", "failover", "rewind", "restore"]


def assert_tag_changes_replicate(source, s3, key):
    originals = [version for version in list_versions(source, "data") if version.key == key and not version.is_marker]
    for version in originals:
        target = {"Key": key, "VersionId": version.id}
        for service in (source, s3):
            service.put_object_tagging(Bucket="data", **target, Tagging={"TagSet": tags(changed="yes")})
        wait("the replica", lambda target=target: s3.get_object_tagging(Bucket="replica", **target)["TagSet"])
        assert object_answers(s3, Bucket="replica", **target) == object_answers(source, Bucket="data", **target)
    assert list_versions(s3, "replica") == list_versions(source, "data")


def test_imported_ids_survive_a_move_a_failover_a_rewind_a_restore_and_replication(fleet, account, minio):
    bucket = Bucket(minio.root(), "data", versions=True)
    source, s3 = bucket.s3, account.s3
    for key in [*STEPS, "replicated"]:
        bucket.put(key, 70_000)
        bucket.delete(key)
        bucket.put(key)
        if key != "replicated":
            bucket.delete(key)
    bucket.put("undeleted", 70_000)

    # Like any other, an imported version is replicated only if it is newer than the rule.
    for name in ("data", "replica"):
        account.bucket(name, versions=True)
    account.replicate("data", "replica")
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"])
    importer = Importer(account, minio.s3_url, minio.key)
    importer("run")
    importer("verify", "--bytes")
    assert not list_versions(s3, "replica")
    importer.finish("--yes")

    wait("the replicas", lambda: len(list_versions(s3, "replica")) >= len(list_versions(source, "data")))
    assert list_versions(s3, "replica") == list_versions(source, "data")
    assert_tag_changes_replicate(source, s3, "replicated")

    def read_and_delete(key):
        """Deletes a noncurrent marker, a noncurrent object, the current marker and the current object on both sides."""
        wait("the bucket", lambda: s3.head_bucket(Bucket="data"))
        assert_same_bucket(source, s3, "data")
        versions = [version for version in list_versions(source, "data") if version.key == key]
        for version in versions[2:] + versions[:2]:
            target = {"Bucket": "data", "Key": key, "VersionId": version.id}
            source.delete_object(**target)
            response = s3.delete_object(**target)
            assert (response["VersionId"], response.get("DeleteMarker", False)) == (version.id, version.is_marker)
            assert error(s3.get_object, **target) == "NoSuchVersion"
            assert list_versions(s3, "data") == list_versions(source, "data")

    fleet.run("account", "move", account.id, "--to", account.other_cell(), *WAIT)
    fleet.standby(account)
    # These deletions must also reach the standby.
    read_and_delete("move")

    cell = account.cell()
    fleet.run("account", "failover", account.id, "--yes", *WAIT)
    assert account.cell() != cell
    read_and_delete("failover")

    then = moment()
    body = read(s3, "data", "undeleted")
    deleted = s3.head_object(Bucket="data", Key="undeleted")["VersionId"]
    for service in (source, s3):
        service.delete_object(Bucket="data", Key="undeleted", VersionId=deleted)
    for key in ("rewind", "replicated"):
        s3.put_object(Bucket="data", Key=key, Body=b"mistake")
    fleet.run("account", "rewind", account.id, "--at", then, "--yes")
    assert (read(s3, "data", "undeleted"), read(s3, "data", "rewind")) == (body, "NoSuchKey")
    assert read(s3, "data", "replicated") == read(source, "data", "replicated")

    # A rewind only adds versions, which have new ids.
    imported = {version.id for version in list_versions(source, "data")}
    for version in list_versions(s3, "data"):
        if version.id not in imported:
            s3.delete_object(Bucket="data", Key=version.key, VersionId=version.id)
    read_and_delete("rewind")

    fleet.backup_target()
    fleet.run("backup", "start", account.id)
    fleet.purge(account)
    wait("the restore", lambda: fleet.run("backup", "restore", account.id))
    read_and_delete("restore")
