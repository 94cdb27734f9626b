"""boto3 against Bulkhead: versions, tags, object lock and lifecycle rules. The first argument names the function to run.

`versions`, `deletions`, `tags`, `locks` and `rules` make each call once. The others are named after backup tools and make the same calls as these.
"""

import base64
import hashlib
import io
import os
import sys
from datetime import datetime, timedelta, timezone
from urllib.parse import urlencode
from urllib.request import urlopen

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

MIB = 1 << 20
name = sys.argv[1]
bucket = f"versions-{name}"
s3 = boto3.client("s3", config=Config(retries={"max_attempts": 1}))


def refused(code, call, **arguments):
    """Makes a call that must fail with this code, and returns the answer's headers."""
    try:
        call(Bucket=bucket, **arguments)
    except ClientError as error:
        found = error.response["Error"]["Code"]
        assert found == code, f"expected {code}, found {found}"
        return error.response["ResponseMetadata"]["HTTPHeaders"]
    raise AssertionError(f"expected {code}, found success")


def equal(found, expected):
    assert found == expected, f"expected {expected}, found {found}"


def has(answer, **expected):
    """Checks some fields of an answer. `None` stands for a missing one."""
    equal({field: answer.get(field) for field in expected}, expected)


def put(key, body=b"data", **more):
    return s3.put_object(Bucket=bucket, Key=key, Body=body, **more).get("VersionId")


def read(key, **more):
    return s3.get_object(Bucket=bucket, Key=key, **more)["Body"].read()


def keys():
    return [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def history(**more):
    """All versions and delete markers, each as key, version and whether it is the latest."""
    pages = list(s3.get_paginator("list_object_versions").paginate(Bucket=bucket, **more))
    listed = [[entry for page in pages for entry in page.get(kind, [])] for kind in ["Versions", "DeleteMarkers"]]
    return [[(entry["Key"], entry["VersionId"], entry["IsLatest"]) for entry in entries] for entries in listed]


def versioning(status):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})
    equal(s3.get_bucket_versioning(Bucket=bucket)["Status"], status)


def days(number):
    return (datetime.now(timezone.utc) + timedelta(days=number)).replace(microsecond=0)


def retain(key, mode, until, bypass=False, **version):
    retention = {"Mode": mode, "RetainUntilDate": until}
    at = {"Bucket": bucket, "Key": key, **version}
    s3.put_object_retention(**at, Retention=retention, BypassGovernanceRetention=bypass)
    equal(s3.get_object_retention(**at)["Retention"], retention)


def lock(**rule):
    """Switches object lock on, with a default retention if one is given."""
    rule = {"Rule": {"DefaultRetention": rule}} if rule else {}
    configuration = {"ObjectLockEnabled": "Enabled", **rule}
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=configuration)
    equal(s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"], configuration)


def versions():
    s3.create_bucket(Bucket=bucket)
    has(s3.get_bucket_versioning(Bucket=bucket), Status=None)
    equal(put("k", b"0"), None)
    versioning("Enabled")
    first, second = put("k", b"1"), put("k", b"2")
    assert first and second and first != second
    equal([read("k"), read("k", VersionId=first), read("k", VersionId="null")], [b"2", b"1", b"0"])
    has(s3.head_object(Bucket=bucket, Key="k", VersionId=first), VersionId=first, ContentLength=1)
    has(s3.get_object(Bucket=bucket, Key="k"), VersionId=second)
    refused("NoSuchVersion", s3.get_object, Key="other", VersionId=first)

    marker = s3.delete_object(Bucket=bucket, Key="k")
    has(marker, DeleteMarker=True)
    marker = marker["VersionId"]
    for call, code in [(s3.get_object, "NoSuchKey"), (s3.head_object, "404")]:
        has(refused(code, call, Key="k"), **{"x-amz-delete-marker": "true", "x-amz-version-id": marker})
    headers = refused("MethodNotAllowed", s3.get_object, Key="k", VersionId=marker)
    has(headers, **{"x-amz-delete-marker": "true"})
    assert "last-modified" in headers, headers
    listed = [("k", second, False), ("k", first, False), ("k", "null", False)], [("k", marker, True)]
    equal(history(), list(listed))
    equal(history(PaginationConfig={"PageSize": 1}), list(listed))
    equal(keys(), [])

    has(s3.delete_object(Bucket=bucket, Key="k", VersionId=marker), DeleteMarker=True, VersionId=marker)
    equal(read("k"), b"2")
    has(s3.delete_object(Bucket=bucket, Key="k", VersionId=second), DeleteMarker=None, VersionId=second)
    equal(read("k"), b"1")

    versioning("Suspended")
    equal(put("k", b"3"), None)
    has(s3.head_object(Bucket=bucket, Key="k"), VersionId="null")
    has(s3.delete_object(Bucket=bucket, Key="k"), DeleteMarker=True, VersionId="null")
    equal(history(), [[("k", first, False)], [("k", "null", True)]])


def deletions():
    """DeleteObjects: by key, by version and by ETag."""
    s3.create_bucket(Bucket=bucket)
    versioning("Enabled")
    first, etag = put("a"), s3.head_object(Bucket=bucket, Key="a")["ETag"]
    put("b")
    delete = lambda *objects: s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})
    marked = delete({"Key": "a", "ETag": etag})["Deleted"][0]
    has(marked, Key="a", DeleteMarker=True, VersionId=None)
    marker = marked["DeleteMarkerVersionId"]
    answer = delete({"Key": "a", "VersionId": marker}, {"Key": "a", "VersionId": first}, {"Key": "b", "ETag": '"0"'})
    removed = {"Key": "a", "VersionId": marker, "DeleteMarker": True, "DeleteMarkerVersionId": marker}
    equal(answer["Deleted"], [removed, {"Key": "a", "VersionId": first}])
    has(answer["Errors"][0], Key="b", Code="PreconditionFailed")
    equal(keys(), ["b"])


def tags():
    own = [{"Key": "team", "Value": "storage"}, {"Key": "tier", "Value": "a b/ü"}]
    s3.create_bucket(Bucket=bucket)
    refused("NoSuchTagSet", s3.get_bucket_tagging)
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": own})
    equal(s3.get_bucket_tagging(Bucket=bucket)["TagSet"], own)
    s3.delete_bucket_tagging(Bucket=bucket)
    refused("NoSuchTagSet", s3.get_bucket_tagging)

    versioning("Enabled")
    first = put("k", b"1", Tagging=urlencode({tag["Key"]: tag["Value"] for tag in own}))
    put("k", b"2")
    of = lambda key, **more: s3.get_object_tagging(Bucket=bucket, Key=key, **more)
    has(s3.get_object(Bucket=bucket, Key="k", VersionId=first), TagCount=2)
    has(s3.get_object(Bucket=bucket, Key="k"), TagCount=None)
    has(of("k", VersionId=first), TagSet=own, VersionId=first)
    has(s3.put_object_tagging(Bucket=bucket, Key="k", VersionId=first, Tagging={"TagSet": own[:1]}), VersionId=first)
    equal(of("k", VersionId=first)["TagSet"], own[:1])

    source = {"Bucket": bucket, "Key": "k", "VersionId": first}
    copied = s3.copy_object(Bucket=bucket, Key="copy", CopySource=source)
    has(copied, CopySourceVersionId=first)
    assert copied["VersionId"] != first
    equal((read("copy"), of("copy")["TagSet"]), (b"1", own[:1]))
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=source, TaggingDirective="REPLACE", Tagging="new=1")
    equal(of("copy")["TagSet"], [{"Key": "new", "Value": "1"}])

    has(s3.delete_object_tagging(Bucket=bucket, Key="k", VersionId=first), VersionId=first)
    equal(of("k", VersionId=first)["TagSet"], [])


def locks():
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    equal(s3.get_bucket_versioning(Bucket=bucket)["Status"], "Enabled")
    refused("InvalidBucketState", s3.put_bucket_versioning, VersioningConfiguration={"Status": "Suspended"})
    free = put("free")
    refused("NoSuchObjectLockConfiguration", s3.get_object_retention, Key="free")
    lock(Mode="GOVERNANCE", Days=2)
    version = put("k")
    head = s3.head_object(Bucket=bucket, Key="k")
    has(head, ObjectLockMode="GOVERNANCE", ObjectLockLegalHoldStatus=None)
    assert days(1) < head["ObjectLockRetainUntilDate"] <= days(2) + timedelta(minutes=1)

    retain("k", "GOVERNANCE", days(3), VersionId=version)
    shorter = {"Mode": "GOVERNANCE", "RetainUntilDate": days(1)}
    refused("AccessDenied", s3.put_object_retention, Key="k", Retention=shorter)
    retain("k", "GOVERNANCE", days(1), bypass=True)
    refused("AccessDenied", s3.delete_object, Key="k", VersionId=version)

    s3.put_object_legal_hold(Bucket=bucket, Key="k", LegalHold={"Status": "ON"})
    equal(s3.get_object_legal_hold(Bucket=bucket, Key="k")["LegalHold"], {"Status": "ON"})
    has(s3.get_object(Bucket=bucket, Key="k"), ObjectLockLegalHoldStatus="ON")
    refused("AccessDenied", s3.delete_object, Key="k", VersionId=version, BypassGovernanceRetention=True)
    s3.put_object_legal_hold(Bucket=bucket, Key="k", LegalHold={"Status": "OFF"})
    equal(s3.get_object_legal_hold(Bucket=bucket, Key="k")["LegalHold"], {"Status": "OFF"})

    both = {"Objects": [{"Key": "k", "VersionId": version}, {"Key": "free", "VersionId": free}]}
    answer = s3.delete_objects(Bucket=bucket, Delete=both)
    equal(answer["Deleted"], [{"Key": "free", "VersionId": free}])
    has(answer["Errors"][0], Key="k", VersionId=version, Code="AccessDenied")
    s3.delete_object(Bucket=bucket, Key="k", VersionId=version, BypassGovernanceRetention=True)
    equal(history(), [[], []])


def rules():
    s3.create_bucket(Bucket=bucket)
    refused("NoSuchLifecycleConfiguration", s3.get_bucket_lifecycle_configuration)
    logs = {"ID": "logs", "Status": "Enabled", "Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 3}}
    old = {"NoncurrentVersionExpiration": {"NoncurrentDays": 7, "NewerNoncurrentVersions": 2}}
    sized = {"And": {"Prefix": "a/", "Tags": [{"Key": "a", "Value": "1"}], "ObjectSizeGreaterThan": 5}}
    stated = [
        logs,
        {"ID": "old", "Status": "Disabled", "Filter": sized, **old},
        {"ID": "rest", "Status": "Enabled", "Filter": {}, "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}},
        {"ID": "markers", "Status": "Enabled", "Prefix": "", "Expiration": {"ExpiredObjectDeleteMarker": True}},
    ]
    minimum = {"TransitionDefaultMinimumObjectSize": "all_storage_classes_128K"}
    configuration = {"Rules": stated}
    has(s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=configuration), **minimum)
    has(s3.get_bucket_lifecycle_configuration(Bucket=bucket), Rules=stated, **minimum)

    # The days are counted from the write, and end at midnight.
    midnight = lambda since, count: (since + timedelta(days=count + 1)).replace(hour=0, minute=0, second=0)
    at = {"Bucket": bucket, "Key": "logs/1"}
    written = s3.put_object(**at, Body=b"data")
    due = midnight(s3.head_object(**at)["LastModified"], 3)
    expected = f'expiry-date="{due:%a, %d %b %Y %H:%M:%S GMT}", rule-id="logs"'
    for answer in [written, s3.get_object(**at), s3.head_object(**at)]:
        has(answer, Expiration=expected)
    assert 'rule-id="logs"' in s3.copy_object(Bucket=bucket, Key="logs/2", CopySource=at)["Expiration"]
    has(s3.put_object(Bucket=bucket, Key="other", Body=b"data"), Expiration=None)
    upload = s3.create_multipart_upload(**at)
    initiated = s3.list_multipart_uploads(Bucket=bucket)["Uploads"][0]["Initiated"]
    has(upload, AbortDate=midnight(initiated, 1), AbortRuleId="rest")

    s3.delete_bucket_lifecycle(Bucket=bucket)
    refused("NoSuchLifecycleConfiguration", s3.get_bucket_lifecycle_configuration)
    has(s3.head_object(**at), Expiration=None)


def veeam():
    """A bucket with object lock and no default retention. Each object is locked when it is written, and longer when a later backup needs it."""
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    equal(s3.get_bucket_versioning(Bucket=bucket)["Status"], "Enabled")
    found = s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"]
    equal(found, {"ObjectLockEnabled": "Enabled"})
    key, until = "Veeam/Backup/blocks/1.blk", days(30)
    version = put(key, os.urandom(MIB), ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
    has(s3.head_object(Bucket=bucket, Key=key), ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
    retain(key, "COMPLIANCE", days(40), VersionId=version)
    shorter = {"Mode": "COMPLIANCE", "RetainUntilDate": until}
    refused("AccessDenied", s3.put_object_retention, Key=key, VersionId=version, Retention=shorter)
    refused("AccessDenied", s3.delete_object, Key=key, VersionId=version, BypassGovernanceRetention=True)
    equal(history(Prefix="Veeam/Backup/"), [[(key, version, True)], []])


def commvault():
    """Switches versioning and object lock on for a bucket in use. A lifecycle rule removes the delete markers."""
    s3.create_bucket(Bucket=bucket)
    put("CV_MAGNETIC/before")
    refused("ObjectLockConfigurationNotFoundError", s3.get_object_lock_configuration)
    enabled = {"ObjectLockEnabled": "Enabled"}
    refused("InvalidBucketState", s3.put_object_lock_configuration, ObjectLockConfiguration=enabled)
    versioning("Enabled")
    lock()
    markers = {"Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"ExpiredObjectDeleteMarker": True}}
    configuration = {"Rules": [{"ID": "delete markers", **markers}]}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=configuration)
    equal(s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"], configuration["Rules"])
    version = put("CV_MAGNETIC/chunk")
    retain("CV_MAGNETIC/before", "COMPLIANCE", days(14))
    retain("CV_MAGNETIC/chunk", "COMPLIANCE", days(14), VersionId=version)
    for key, locked in [("CV_MAGNETIC/before", "null"), ("CV_MAGNETIC/chunk", version)]:
        refused("AccessDenied", s3.delete_object, Key=key, VersionId=locked)


def kopia():
    """Locks each blob when it is written, and all of them again at each full maintenance. Restores by listing the versions of a time."""
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    s3.head_bucket(Bucket=bucket)
    equal(s3.get_bucket_versioning(Bucket=bucket)["Status"], "Enabled")
    blobs = {f"repo/p{number:032x}": os.urandom(1000) for number in range(30)}
    for key, body in blobs.items():
        md5 = base64.b64encode(hashlib.md5(body).digest()).decode()
        locked = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": days(7)}
        put(key, body, ContentMD5=md5, ContentType="application/x-kopia", **locked)
    equal(keys(), list(blobs))
    for key in blobs:
        retain(key, "COMPLIANCE", days(8))
    gone = next(iter(blobs))
    s3.delete_object(Bucket=bucket, Key=gone)
    equal(keys(), list(blobs)[1:])
    found, markers = history(Prefix="repo/p")
    equal(([key for key, _, _ in found], len(markers)), (list(blobs), 1))
    for key, version, _ in found:
        equal(read(key, VersionId=version, Range="bytes=10-19"), blobs[key][10:20])


def velero():
    """Knows nothing of locks. It writes its metadata again under the same key, which makes a new version above the locked one."""
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    lock(Mode="COMPLIANCE", Days=1)
    key = "backups/daily/velero-backup.json"
    refused("404", s3.head_object, Key=key)
    for body in [b"in progress", b"completed"]:
        s3.upload_fileobj(io.BytesIO(body), bucket, key)
    s3.head_object(Bucket=bucket, Key=key)
    equal(read(key), b"completed")
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix="backups/", Delimiter="/")
    equal([entry["Prefix"] for page in pages for entry in page["CommonPrefixes"]], ["backups/daily/"])
    url = s3.generate_presigned_url("get_object", Params={"Bucket": bucket, "Key": key}, ExpiresIn=60)
    equal(urlopen(url).read(), b"completed")
    equal(len(history()[0]), 2)
    s3.delete_object(Bucket=bucket, Key=key)
    equal(keys(), [])


def restic():
    """The bucket locks everything for a while. The files with which restic locks its repository must still vanish by a plain DELETE."""
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    lock(Mode="COMPLIANCE", Days=1)
    put("config")
    held = put("locks/6f1c", ContentType="application/octet-stream")
    has(s3.delete_object(Bucket=bucket, Key="locks/6f1c"), DeleteMarker=True)
    refused("404", s3.head_object, Key="locks/6f1c")
    equal(keys(), ["config"])
    refused("AccessDenied", s3.delete_object, Key="locks/6f1c", VersionId=held)


def barman():
    """Tags its uploads in one and in several parts, and deletes old backups by lists of keys."""
    s3.create_bucket(Bucket=bucket, ACL="private")
    versioning("Enabled")
    tags, tagged = urlencode([("server", "main"), ("kind", "base backup")]), "main/base/20261221T000000/"
    s3.upload_fileobj(io.BytesIO(b"info"), bucket, f"{tagged}backup.info", ExtraArgs={"Tagging": tags})
    at = {"Bucket": bucket, "Key": f"{tagged}data.tar"}
    upload = s3.create_multipart_upload(**at, Tagging=tags)["UploadId"]
    sizes = {1: 5 * MIB, 2: 1000}
    part = lambda number: s3.upload_part(**at, UploadId=upload, PartNumber=number, Body=bytes(sizes[number]))["ETag"]
    parts = [{"PartNumber": number, "ETag": part(number)} for number in sizes]
    s3.complete_multipart_upload(**at, UploadId=upload, MultipartUpload={"Parts": parts})
    has(s3.get_object(**at), TagCount=2, ContentLength=sum(sizes.values()))
    equal(s3.get_object_tagging(**at)["TagSet"][0], {"Key": "server", "Value": "main"})
    listed = s3.list_objects_v2(Bucket=bucket, Prefix=tagged, Delimiter="/")["Contents"]
    delete = {"Objects": [{"Key": entry["Key"]} for entry in listed], "Quiet": True}
    has(s3.delete_objects(Bucket=bucket, Delete=delete), Deleted=None, Errors=None)
    equal((keys(), [len(kind) for kind in history()]), ([], [2, 2]))


globals()[name]()
