"""The quotas of single buckets."""

import pytest
from botocore.exceptions import ClientError
from support import dedup
from support.errors import error
from support.fleet import wait
from support.identities import create_user
from support.policies import allow, policy

EXCEEDED = "QuotaExceeded"
NO_QUOTA = b"<QuotaConfiguration/>"


def quota_call(caller, method, bucket, body=b""):
    """Like an SDK, repeats the request while the cell is unavailable."""
    path = f"/{bucket}?bucket-quota"
    return wait("the cell", lambda: (response := dedup.request(caller, method, path, body)).status != 503 and response)


def test_quota_limits_writes_and_moves_with_the_account(fleet, account):
    s3, bucket, body = account.s3, "limited", bytes(20_000)
    account.bucket(bucket)
    account.bucket("unlimited")
    s3.put_object(Bucket="unlimited", Key="source", Body=body * 2)

    def set_quota(*options):
        return fleet.json("account", "quota", account.id, "--bucket", bucket, *options)

    set_quota("--bytes", len(body))
    assert set_quota("--objects", 5) == {"bytes": len(body), "objects": 5}
    assert "no bucket" in fleet.fails("account", "quota", account.id, "--bucket", "missing", "--bytes", 1)

    s3.put_object(Bucket=bucket, Key="fits", Body=body)
    with pytest.raises(ClientError, match="the bucket's quota"):
        s3.put_object(Bucket=bucket, Key="more", Body=b"x")
    assert error(s3.copy_object, Bucket=bucket, Key="more", CopySource="unlimited/source") == EXCEEDED
    upload_id = s3.create_multipart_upload(Bucket=bucket, Key="more")["UploadId"]
    assert error(s3.upload_part, Bucket=bucket, Key="more", UploadId=upload_id, PartNumber=1, Body=b"x") == EXCEEDED
    dedup.enable(account, bucket)
    assert error(s3.put_object, Bucket=bucket, Key="more", Body=body) == EXCEEDED

    set_quota("--bytes", 1)
    fleet.run("account", "move", account.id, "--to", account.other_cell())
    account.assert_holds(bucket, {"fits": body})
    assert error(s3.put_object, Bucket=bucket, Key="more", Body=b"x") == EXCEEDED
    assert "1 B, 5 objects" in fleet.run("usage", account.id, "--buckets").stdout

    s3.delete_object(Bucket=bucket, Key="fits")
    s3.put_object(Bucket=bucket, Key="more", Body=b"x")
    assert set_quota("--bytes", "none", "--objects", "none") == {"bytes": None, "objects": None}
    s3.put_object(Bucket=bucket, Key="fits", Body=body)


@pytest.mark.shared
def test_s3_permissions_and_bucket_policies_cannot_lift_a_quota(account):
    bucket = f"bucket-quota-{account.id}"
    arn = f"arn:aws:s3:::{bucket}"
    account.bucket(bucket)
    document = b"<QuotaConfiguration><Bytes>7</Bytes></QuotaConfiguration>"
    assert quota_call(account, "PUT", bucket, document).status == 200

    writer = create_user(account, "writer", policy(allow("s3:*")))
    principal = {"AWS": f"arn:aws:iam::{account.id}:user/writer"}
    own_grant = policy(allow("*", arn, Principal=principal))
    wait("the writer's key", lambda: writer.s3.put_bucket_policy(Bucket=bucket, Policy=own_grant))
    wait("the denial", lambda: b"admin:SetBucketQuota" in quota_call(writer, "PUT", bucket, NO_QUOTA).body)
    assert b"<Bytes>7</Bytes>" in quota_call(account, "GET", bucket).body

    manager = create_user(account, "manager", policy(allow("admin:SetBucketQuota", arn)))
    wait("the manager's key", lambda: quota_call(manager, "PUT", bucket, NO_QUOTA).status == 200)
    assert b"<Bytes>" not in quota_call(account, "GET", bucket).body
