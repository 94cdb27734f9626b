"""Copies and deduplicated objects in backups, replicas and unsent writes."""

import json
import random
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from support.dedup import enable, sizes, steady
from support.fleet import read, wait
from support.tools import REPOSITORY
from support.unsent import fail_over_without, merge

MIB = 1 << 20
READER = REPOSITORY / "deploy" / "package" / "read-backup"
BASE = random.Random(1).randbytes(2 * MIB)
# These objects use the pack of BASE, a pack of their own, or none.
EDITED = {
    "edited": BASE[MIB:] + b"inserted" + bytes(MIB) + BASE[:MIB],
    "middle": BASE[300_001:1_500_000],
    "zeros": bytes(MIB),
}


def put(account, bucket, bodies):
    for key, body in bodies.items():
        account.s3.put_object(Bucket=bucket, Key=key, Body=body)
    return bodies


def copy_parts(account, bucket, key, source, ranges):
    """Returns the arguments that complete the upload."""
    upload = {
        "Bucket": bucket,
        "Key": key,
        "UploadId": account.s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"],
    }
    parts = []
    for number, (start, end) in enumerate(ranges, 1):
        part = account.s3.upload_part_copy(
            **upload, PartNumber=number, CopySource=source, CopySourceRange=f"bytes={start}-{end - 1}"
        )
        parts.append({"PartNumber": number, "ETag": part["CopyPartResult"]["ETag"]})
    return upload | {"MultipartUpload": {"Parts": parts}}


def back_up(fleet, account):
    """Returns the data files that the backup has added."""
    before = set(Path(fleet.backups).rglob("*.pack"))
    fleet.run("backup", "start", account.id)
    return set(Path(fleet.backups).rglob("*.pack")) - before


def assert_extracted(fleet, account, buckets):
    with tempfile.TemporaryDirectory() as out:
        subprocess.run(
            [sys.executable, READER, fleet.backups, fleet.backup_key, account.id, "--extract", out],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        for bucket, bodies in buckets.items():
            assert {file.name: file.read_bytes() for file in Path(out, bucket).iterdir()} == bodies, bucket


# In CI, the fleet simulation backs up and restores shared blobs.
@pytest.mark.release
@steady
@pytest.mark.any_endpoint
def test_backups_store_shared_blobs_once_and_restores_share_them_again(fleet):
    account = fleet.account("team")
    s3, large = account.s3, random.Random(2).randbytes(5 * MIB)
    # An undo log would keep the blobs of deleted objects in the cell.
    fleet.run("account", "undo-log", account.id, "--days", 0, "--yes")
    for bucket in ("packed", "plain", "other"):
        account.bucket(bucket)
    enable(account, "packed")
    packed = put(account, "packed", {"base": BASE} | EDITED)
    plain = put(account, "plain", {"large": large, "small": large[:100_000], "inline": b"inline"})
    s3.complete_multipart_upload(**copy_parts(account, "plain", "twice", "plain/large", [(0, 5 * MIB)] * 2))
    s3.complete_multipart_upload(**copy_parts(account, "plain", "range", "plain/large", [(70_001, 600_000)]))
    plain |= {"twice": large * 2, "range": large[70_001:600_000]}
    unfinished = copy_parts(account, "other", "unfinished", "packed/edited", [(1, 2 * MIB + 99)])

    def copy(suffix):
        for bucket, bodies, key in (
            ("packed", packed, "edited"),
            ("plain", plain, "small"),
            ("plain", plain, "inline"),
        ):
            s3.copy_object(Bucket=bucket, Key=key + suffix, CopySource=f"{bucket}/{key}")
            bodies[key + suffix] = bodies[key]

    copy("-1")
    fleet.backup_target()
    buckets = {"packed": packed, "plain": plain}
    stored = {bucket: sizes(account, bucket)[1] for bucket in buckets}
    [file] = back_up(fleet, account)
    assert file.stat().st_size < 1.01 * sum(stored.values()) < 9 * MIB
    copy("-2")
    assert not back_up(fleet, account)
    assert_extracted(fleet, account, buckets)

    def assert_restored():
        for bucket, bodies in buckets.items():
            account.assert_holds(bucket, bodies)
            assert sizes(account, bucket)[1] < stored[bucket] + 100, bucket

    def restore(deleted):
        for bucket, keys in deleted.items():
            s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in keys]})
            fleet.run("backup", "restore", account.id, "--bucket", bucket)
        assert_restored()

    # The cell still has the blobs of these objects.
    restore({"packed": ["edited"], "plain": ["twice", "range"]})
    s3.abort_multipart_upload(Bucket="other", Key="unfinished", UploadId=unfinished["UploadId"])
    restore(buckets)

    fleet.run("backup", "stop", account.id)
    fleet.purge(account)
    fleet.run("backup", "restore", account.id)
    assert_restored()
    s3.complete_multipart_upload(**unfinished)
    buckets["other"] = {"unfinished": packed["edited"][1 : 2 * MIB + 99]}
    # Now every blob is encrypted under another id than its own.
    back_up(fleet, account)
    assert_extracted(fleet, account, buckets)
    assert_every_loss_is_reported(fleet, account, buckets)


def assert_every_loss_is_reported(fleet, account, buckets):
    fleet.purge(account)
    for file in Path(fleet.backups).rglob("*.pack"):
        file.unlink()
    report = fleet.fails("backup", "restore", account.id, "--skip-damaged")
    for bucket, bodies in buckets.items():
        wait("the bucket", lambda bucket=bucket: account.s3.head_bucket(Bucket=bucket))
        for key, body in bodies.items():
            assert read(account.s3, bucket, key) == ("NoSuchKey" if f"{bucket}/{key}: " in report else body), (
                f"{bucket}/{key}: {report}"
            )


@steady
def test_replicas_and_unsent_writes_have_only_their_own_bytes(fleet):
    account, vault = fleet.account("source"), fleet.account("vault")
    for owner, bucket in ((account, "src"), (account, "second"), (account, "own"), (vault, "foreign")):
        owner.bucket(bucket, versions=True)
    for bucket in ("src", "second"):
        enable(account, bucket)
    put(account, "src", {"private": BASE})
    account.replicate("second", "own")
    allow = {
        "Effect": "Allow",
        "Principal": {"AWS": account.replicate("src", "foreign")},
        "Action": "s3:Replicate*",
        "Resource": "arn:aws:s3:::foreign/*",
    }
    vault.s3.put_bucket_policy(Bucket="foreign", Policy=json.dumps({"Version": "2012-10-17", "Statement": [allow]}))
    fleet.standby(account)
    bodies = EDITED | {"range": BASE[100:200]}

    def write():
        put(account, "src", EDITED)
        account.s3.complete_multipart_upload(**copy_parts(account, "src", "range", "src/private", [(100, 200)]))
        assert sizes(account, "src")[1] < 4 * MIB
        assert_replicated(vault, "foreign", bodies)
        account.s3.put_object_tagging(Bucket="src", Key="edited", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        wait("the tags", lambda: vault.s3.get_object_tagging(Bucket="foreign", Key="edited")["TagSet"])
        vault.assert_holds("foreign", bodies)

    fleet.nodes("start", fail_over_without(fleet, account, write))
    fleet.caught_up()
    saved = fleet.json("account", "unsent", account.id, "--download", "saved")["versions"]
    assert {one["key"]: Path(fleet.dir, one["file"]).read_bytes() for one in saved} == bodies
    assert merge(fleet, account) == {}
    account.assert_holds("src", bodies | {"private": BASE})

    # This pack has come from another cell, so it is encrypted under another id than its own.
    account.s3.copy_object(Bucket="second", Key="copy", CopySource="src/private")
    # A change of tags in the source was unsent, so the copy is replicated only after a review.
    assert "tags of the objects in bucket second" in fleet.run("account", "timers", account.id).output
    fleet.run("account", "timers", account.id, "--confirm", "--object-access", "--yes")
    assert_replicated(account, "own", {"copy": BASE})


def assert_replicated(owner, bucket, bodies):
    wait("the replicas", lambda: owner.s3.list_objects_v2(Bucket=bucket)["KeyCount"] == len(bodies))
    owner.assert_holds(bucket, bodies)
    logical, stored = sizes(owner, bucket)
    assert logical == stored == sum(map(len, bodies.values()))
