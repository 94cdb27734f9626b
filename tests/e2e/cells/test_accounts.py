"""The isolation of accounts, and a tenant's view of quotas, suspension and deletion."""

import pytest
from botocore.exceptions import ClientError
from support.fleet import read, wait

pytestmark = pytest.mark.shared


def test_an_account_sees_only_its_own_buckets(fleet, account):
    bucket = "taken-by-the-owner"
    account.bucket(bucket)
    account.s3.put_object(Bucket=bucket, Key="private", Body=b"secret")
    stranger = fleet.account(f"stranger-to-{account.id}")
    stranger.bucket("taken-by-the-stranger")

    with pytest.raises(ClientError, match="BucketAlreadyExists"):
        stranger.bucket(bucket)
    for call in (stranger.s3.get_object, stranger.s3.put_object, stranger.s3.delete_object):
        with pytest.raises(ClientError, match="AccessDenied"):
            call(Bucket=bucket, Key="private")
    for call in (stranger.s3.list_objects_v2, stranger.s3.delete_bucket):
        with pytest.raises(ClientError, match="AccessDenied"):
            call(Bucket=bucket)
    assert [listed["Name"] for listed in stranger.s3.list_buckets()["Buckets"]] == ["taken-by-the-stranger"]
    assert read(account.s3, bucket, "private") == b"secret"

    account.s3.delete_object(Bucket=bucket, Key="private")
    account.s3.delete_bucket(Bucket=bucket)
    wait("the cell to release the name", lambda: stranger.s3.create_bucket(Bucket=bucket))


def test_quota_suspension_and_purge_take_effect(fleet, account):
    bucket = f"quota-{account.id}"
    body = bytes(20_000)
    account.bucket(bucket)

    fleet.run("account", "quota", account.id, "--bytes", len(body))
    account.s3.put_object(Bucket=bucket, Key="fits", Body=body)
    with pytest.raises(ClientError, match="QuotaExceeded"):
        account.s3.put_object(Bucket=bucket, Key="more", Body=b"x")
    fleet.run("account", "quota", account.id, "--bytes", "none")
    account.s3.put_object(Bucket=bucket, Key="more", Body=b"x")

    key = account.key["access_key_id"]
    for lock, unlock in [
        (("account", "suspend", account.id), ("account", "resume", account.id)),
        (("account", "delete", account.id, "--purge"), ("account", "undelete", account.id)),
        (("key", "disable", account.id, key), ("key", "enable", account.id, key)),
    ]:
        # Followers apply each change a moment later.
        fleet.run(*lock)
        wait(f"{lock} to deny access", lambda: read(account.s3, bucket, "fits") == "AccessDenied", seconds=20)
        fleet.run(*unlock)
        wait(f"{unlock} to restore access", lambda: read(account.s3, bucket, "fits") == body, seconds=20)

    assert f"deleted bucket {bucket}" in fleet.run("account", "delete", account.id, "--purge", "--now").stdout
    assert not fleet.has(account)
