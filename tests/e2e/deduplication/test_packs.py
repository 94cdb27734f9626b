"""The job that rewrites mostly unused packs, and indexes packs that came from another cell."""

import random

from support.dedup import enable, sizes
from support.fleet import DEADLINE_SECONDS, compliance, moment, read, wait

MIB = 1 << 20


def copy_range(s3, bucket, key, source, start, end, **more):
    upload = {
        "Bucket": bucket,
        "Key": key,
        "UploadId": s3.create_multipart_upload(Bucket=bucket, Key=key, **more)["UploadId"],
    }
    part = s3.upload_part_copy(**upload, PartNumber=1, CopySource=source, CopySourceRange=f"bytes={start}-{end - 1}")
    s3.complete_multipart_upload(
        **upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["CopyPartResult"]["ETag"]}]}
    )


def stored(account, bucket):
    return sizes(account, bucket)[1]


def assert_deduplicated(account, key, body):
    before = stored(account, "packed")
    account.s3.put_object(Bucket="packed", Key=key, Body=body)
    assert stored(account, "packed") - before < MIB / 2
    account.assert_holds("packed", {key: body})


def test_packs_are_rewritten_without_tenants_noticing(fleet):
    account = fleet.account("tenant")
    s3, data = account.s3, random.Random(1).randbytes(8 * MIB)
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"] == 7)
    account.bucket("packed")
    account.bucket("plain")
    account.bucket("locked", lock=True)
    enable(account, "packed")
    home = account.cell()
    fleet.backup_target()
    fleet.standby(account)
    bodies = {"first": data[MIB : 3 * MIB], "second": data[MIB : 3 * MIB], "range": data[6_000_001:6_200_000]}
    for bucket in ("packed", "plain"):
        s3.put_object(Bucket=bucket, Key="whole", Body=data)
    for key in ("first", "second"):
        assert_deduplicated(account, key, bodies[key])
    copy_range(s3, "packed", "range", "packed/whole", 6_000_001, 6_200_000)
    for start in (100, 100 + MIB // 2):
        copy_range(s3, "locked", "range", "plain/whole", start, start + MIB, **compliance())
    copy_range(s3, "plain", "range", "plain/whole", 200, 300)
    versions = s3.list_object_versions(Bucket="locked")["Versions"]
    before = moment()
    # These changes leave undo records with the old place of the bytes.
    s3.put_object_tagging(Bucket="locked", Key="range", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.delete_object_tagging(Bucket="locked", Key="range")
    assert stored(account, "locked") == 8 * MIB
    fleet.run("backup", "start", account.id)

    def assert_rewritten():
        # Each limit is below the bucket's logical size, so the objects still share their bytes.
        wait("the rewrite", lambda: stored(account, "packed") < 3.5 * MIB and stored(account, "locked") == 1.5 * MIB)
        account.assert_holds("packed", bodies)
        assert s3.list_object_versions(Bucket="locked")["Versions"] == versions
        for version, start in zip(versions, (100 + MIB // 2, 100), strict=True):
            assert read(s3, "locked", "range", VersionId=version["VersionId"]) == data[start : start + MIB]

    def delete_sources():
        for bucket in ("packed", "plain"):
            s3.delete_object(Bucket=bucket, Key="whole")

    # The standby misses the first rewrite.
    s3.put_object(Bucket="packed", Key="other", Body=(other := random.Random(2).randbytes(MIB // 2)))
    fleet.caught_up()
    fleet.nodes("kill", "c3")
    delete_sources()
    assert_rewritten()
    fleet.run("account", "rewind", account.id, "--at", before, "--bucket", "locked", "--yes")
    assert_rewritten()
    fleet.run("backup", "start", account.id)
    fleet.run("backup", "drill", account.id)
    fleet.nodes("kill", home)
    fleet.nodes("start", "c3")
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))
    wait("the standby to serve", lambda: s3.delete_object(Bucket="plain", Key="range"))
    delete_sources()
    fleet.nodes("start", home)
    fleet.caught_up()
    unsent = fleet.json("account", "unsent", account.id)
    assert not unsent["kept"] and "whole" in str(unsent) and "range" not in str(unsent), unsent

    # A pass indexes the packs that have arrived before it rewrites any.
    assert_rewritten()
    size = stored(account, "packed")
    s3.put_object(Bucket="packed", Key="again", Body=other)
    assert stored(account, "packed") == size
    assert_deduplicated(account, "third", bodies["first"])
    fleet.run("account", "failover", account.id, "--yes", "--wait", DEADLINE_SECONDS)
    assert_rewritten()
