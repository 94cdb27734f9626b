"""What tenants and operators see of a restore to a moment: restores.py PROGRAMS DATA CASE"""

import datetime
import json
import os
import sys
import time
import uuid

from clients.sse import CHUNK, INLINE, PART, connect, equal, refusal
from moves import Tenant, ask, command, until


def moment():
    """A whole second that lies after all that was written, and has passed."""
    second = int(time.time()) + 1
    until("the second has passed", lambda: time.time() > second + 0.2)
    return datetime.datetime.fromtimestamp(second, datetime.timezone.utc)


def contents(s3, bucket):
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, PaginationConfig={"PageSize": 7})
    return {one["Key"]: s3.get_object(Bucket=bucket, Key=one["Key"])["Body"].read() for page in pages for one in page.get("Contents", [])}


def fill(s3, bucket):
    for number in range(30):
        s3.put_object(Bucket=bucket, Key=f"d{number % 3}/{number}", Body=os.urandom([0, 100, INLINE + 1][number // 10]))
    s3.put_object(Bucket=bucket, Key="secret", Body=os.urandom(CHUNK + 1), ServerSideEncryption="aws:kms", Tagging="a=b")
    upload = {"Bucket": bucket, "Key": "parts", "UploadId": s3.create_multipart_upload(Bucket=bucket, Key="parts")["UploadId"]}
    parts = [{"PartNumber": n, "ETag": s3.upload_part(**upload, PartNumber=n, Body=os.urandom(size))["ETag"]} for n, size in [(1, PART), (2, 9)]]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def damage(s3, bucket):
    for number, key in enumerate(contents(s3, bucket)):
        if number % 3 == 0 or "/" not in key:
            s3.delete_object(Bucket=bucket, Key=key)
        elif number % 3 == 1:
            s3.put_object(Bucket=bucket, Key=key, Body=b"ransom")
    s3.put_object(Bucket=bucket, Key="read me", Body=b"pay")


def looks_back(tenant, bucket, at, good, reader, strangers):
    """The bucket's name at the moment is for reading, and only for those who may read its old versions."""
    s3, alias = tenant.s3, f"{bucket}-{at:%Y%m%dt%H%M%Sz}-s3alias"
    equal(contents(s3, alias), good)
    equal([one["Prefix"] for one in s3.list_objects_v2(Bucket=alias, Delimiter="/")["CommonPrefixes"]], ["d0/", "d1/", "d2/"])
    s3.copy_object(Bucket=bucket, Key="copied", CopySource=f"{alias}/secret")
    equal(s3.get_object(Bucket=bucket, Key="copied")["Body"].read(), good["secret"])
    equal(refusal(s3.put_object, Bucket=alias, Key="k", Body=b""), (404, "NoSuchBucket"))
    for stranger in strangers:
        equal(refusal(stranger.s3.get_object, Bucket=alias, Key="secret"), (404, "NoSuchBucket"))
    equal(refusal(s3.list_objects_v2, Bucket=f"{bucket}-20200101t000000z-s3alias"), (400, "InvalidRequest"))
    reader.get_object(Bucket=bucket, Key="read me")
    equal(refusal(reader.get_object, Bucket=alias, Key="parts"), (403, "AccessDenied"))


def everything():
    # One stranger in each cell.
    tenant, strangers = Tenant(), [Tenant("--apart", "strangers") for _ in range(2)]
    s3, iam, (plain, versioned, gone) = tenant.s3, tenant.iam, [uuid.uuid4().hex for _ in range(3)]
    until("a new fleet has undo logs", lambda: ask("account", "undo-log", tenant.id)["days"] == 7)
    for bucket in (plain, versioned, gone):
        s3.create_bucket(Bucket=bucket)
        if bucket == versioned:
            s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "team", "Value": "a"}]})
        fill(s3, bucket)
    iam.create_user(UserName="reader")
    reads = json.dumps({"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": ["s3:GetObject", "s3:ListBucket"], "Resource": "*"}})
    iam.put_user_policy(UserName="reader", PolicyName="reads", PolicyDocument=reads)
    key = iam.create_access_key(UserName="reader")["AccessKey"]
    everything = lambda *buckets: {bucket: contents(s3, bucket) for bucket in buckets}
    good, at = everything(plain, versioned, gone), moment()
    for bucket in (plain, versioned):
        damage(s3, bucket)
        looks_back(tenant, bucket, at, good[bucket], connect("s3", key["AccessKeyId"], key["SecretAccessKey"]), strangers)
    s3.delete_objects(Bucket=gone, Delete={"Objects": [{"Key": key} for key in good[gone]]})
    s3.delete_bucket(Bucket=gone)
    s3.delete_bucket_tagging(Bucket=plain)
    iam.delete_user_policy(UserName="reader", PolicyName="reads")
    bad, restore = everything(plain, versioned), ["account", "rewind", tenant.id, "--at"]

    assert "is outside the undo log" in command(*restore, "2020-01-01", fails=True)
    assert "now or at the requested time" in command(*restore, at.isoformat(), "--bucket", "nonsense", fails=True)
    shown = ask(*restore, f"{at:%H:%M:%S}", "--show")["counts"]
    equal(shown, {"object": {"bring-back": 32 + 2 * 12, "revert": 2 * 10, "delete": 2 * 2}, "bucket": {"bring-back": 1, "revert": 1}, "user": {"revert": 1}})
    equal(everything(plain, versioned), bad, "after --show")
    command(*restore, at.isoformat(), "--wait", "0")
    for node in (1, 2, 3):
        command("node", "kill", f"{tenant.first}-{node}")
        command("node", "start", f"{tenant.first}-{node}", "--wait", "0")
    until("it has ended", lambda: json.loads(command("--json", "account", "undo-log", tenant.id, fails=None) or "{}").get("restore", {}).get("ended"))
    until("the router reaches the cell", lambda: not refusal(s3.list_buckets))
    equal(everything(plain, versioned, gone), good)
    equal([s3.get_bucket_tagging(Bucket=bucket)["TagSet"][0]["Value"] for bucket in (plain, gone)], ["a", "a"])
    equal(iam.list_user_policies(UserName="reader")["PolicyNames"], [])
    command("account", "timers", tenant.id, "--confirm", "--restore-access")
    equal(iam.list_user_policies(UserName="reader")["PolicyNames"], ["reads"])

    command(*command("account", "undo-log", tenant.id).split("bulkhead ")[-1].split())
    equal(everything(plain, versioned), bad, "after the restore is undone")
    command(*restore, at.isoformat())
    command("account", "move", tenant.id, "--to", tenant.other)
    equal(everything(plain, versioned, gone), good, "after a move")
    equal(contents(s3, f"{plain}-{at:%Y%m%dt%H%M%Sz}-s3alias"), good[plain], "at a moment before the move")
    damage(s3, plain)
    assert ask("account", "undo-log", tenant.id)["bytes"] > PART
    ask("account", "undo-log", tenant.id, "--days", "0")
    until("the records are deleted", lambda: ask("account", "undo-log", tenant.id)["records"] == 0)


globals()[sys.argv[3]]()
