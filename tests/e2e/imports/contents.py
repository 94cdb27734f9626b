"""The buckets and objects with which the tests fill a source."""

import random
from datetime import UTC, datetime, timedelta

from imports.sources import KMS_KEY_NAME, signed_request
from support.files import MIB
from support.policies import allow, deny, policy, tags

AWKWARD_KEYS = [
    "with space",
    " space at both ends ",
    "plus+sign",
    "percent%20and%2Fescapes%",
    "question?versionId=null#fragment",
    "xml<&>\"'",
    "semicolon;colon:comma,equals=at@dollar$",
    "star*tilde~caret^pipe|[brackets]{braces}",
    "back\\slash",
    "tab\tand\nnewline",
    "control\x01character",
    "composed-\u00e9",
    "composed-e\u0301",
    # UTF-8 and UTF-16 order these two differently.
    "order-\uff5e",
    "order-\U0001f600",
    # The characters before and after the slash, which a walk of directories can put in another order.
    "sort.file",
    "sort/file",
    "sort0file",
    ".hidden/...",
    "null",
    "/".join(["long" * 49] * 4),
]
HEADERS = {
    "ContentType": "text/html; charset=utf-8",
    "ContentEncoding": "gzip",
    "ContentLanguage": "de-CH",
    "ContentDisposition": 'attachment; filename="a b.html"',
    "CacheControl": "max-age=60, public",
    "Expires": datetime(2040, 1, 2, 3, 4, 5, tzinfo=UTC),
    "Metadata": {"colour": "Dark Red", "with-dash_and_underscore": "a=b; c,d"},
    "Tagging": "team=a&path=a%2Fb%20c%2Bd&empty=",
}
# The parts of this object are numbered 2, 5 and 9.
GAPS_KEY = "parts-with-gaps"
QUOTA_BYTES = 1 << 30
OLD_LOGS = {"ID": "old-logs", "Status": "Enabled", "Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 30}}


def in_days(days):
    return datetime.now(UTC).replace(microsecond=0) + timedelta(days=days)


def retention(mode, days=30):
    return {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": in_days(days)}


class Bucket:
    """Writes seeded random bytes. Each write returns the id of its version."""

    def __init__(self, account, name, **options):
        account.bucket(name, **options)
        self.s3 = account.s3
        self.name = name
        self.random = random.Random(name)

    def set_versioning(self, status):
        self.s3.put_bucket_versioning(Bucket=self.name, VersioningConfiguration={"Status": status})

    def put(self, key, size=100, **options):
        body = self.random.randbytes(size)
        return self.s3.put_object(Bucket=self.name, Key=key, Body=body, **options).get("VersionId", "null")

    def delete(self, key, **options):
        return self.s3.delete_object(Bucket=self.name, Key=key, **options).get("VersionId", "null")

    def put_parts(self, key, sizes, **options):
        """`sizes` has the size of each part by its number."""
        upload = {"Bucket": self.name, "Key": key}
        upload["UploadId"] = self.s3.create_multipart_upload(**upload, **options)["UploadId"]
        parts = []
        for number, size in sizes.items():
            response = self.s3.upload_part(**upload, PartNumber=number, Body=self.random.randbytes(size))
            parts.append({"PartNumber": number, "ETag": response["ETag"]})
        return self.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}).get("VersionId", "null")


def fill_plain(account):
    """Creates a bucket that any S3 service can hold."""
    bucket = Bucket(account, "plain")
    for key in AWKWARD_KEYS:
        bucket.put(key)
    bucket.put("empty", 0)
    bucket.put("dir/", 0)
    bucket.put("dir/file")
    bucket.put("chunked", 300_000)
    bucket.put("headers", **HEADERS)
    bucket.put_parts("uneven-parts", {1: 5 * MIB + 17, 2: 5 * MIB, 3: 9}, **HEADERS)
    bucket.put_parts("one-part", {1: 1000})
    return bucket


def fill_versioned(account):
    bucket = Bucket(account, "versioned")
    bucket.put("null-is-oldest")
    bucket.put("only-null")

    bucket.set_versioning("Enabled")
    for key in ("null-is-oldest", "null-in-the-middle", "null-marker-in-the-middle", "deleted", "restored"):
        bucket.put(key, Tagging="age=old")
    bucket.delete("deleted")
    bucket.delete("restored")
    bucket.put("restored", 0)
    only_version = bucket.put("only-marker")
    bucket.delete("only-marker")
    bucket.delete("only-marker", VersionId=only_version)

    bucket.set_versioning("Suspended")
    bucket.put("null-in-the-middle")
    bucket.delete("null-marker-in-the-middle")

    bucket.set_versioning("Enabled")
    bucket.put("null-in-the-middle", **HEADERS)
    bucket.put("null-marker-in-the-middle")
    bucket.put("dir/", 0)
    for key in AWKWARD_KEYS[2:5]:
        bucket.put(key)
        bucket.delete(key)
    bucket.put_parts("parts", {1: 5 * MIB + 1, 2: 70_000})
    bucket.put("parts")
    return bucket


def fill_suspended(account):
    bucket = Bucket(account, "suspended", versions=True)
    for key in ("kept", "overwritten", "deleted"):
        bucket.put(key)
    bucket.set_versioning("Suspended")
    bucket.put("overwritten")
    bucket.delete("deleted")
    bucket.put("new")
    return bucket


def fill_locked(account):
    bucket = Bucket(account, "locked", lock=True)
    bucket.put("unlocked")
    bucket.put("governance", **retention("GOVERNANCE"))
    bucket.put("compliance", **retention("COMPLIANCE"))
    bucket.put("compliance")
    bucket.put("held", ObjectLockLegalHoldStatus="ON")
    bucket.put("released", ObjectLockLegalHoldStatus="OFF")
    bucket.put("both", ObjectLockLegalHoldStatus="ON", **retention("COMPLIANCE", 400))
    bucket.delete("both")

    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 7}}
    configuration = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    account.s3.put_object_lock_configuration(Bucket=bucket.name, ObjectLockConfiguration=configuration)
    bucket.put("default-retention")
    return bucket


def add_equal_dates(root, bucket):
    """Adds versions within one millisecond, of which pairs have exactly the same date. Only MinIO allows this."""
    for number in range(20):
        date = {"x-minio-source-mtime": f"2024-05-06T07:08:09.1230{number // 2:02}Z"}
        assert signed_request(root, "PUT", f"/{bucket.name}/equal-dates", b"%d" % number, date).status == 200


def add_encrypted(bucket):
    kms = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": KMS_KEY_NAME}
    for key, options in {"sse-s3": {"ServerSideEncryption": "AES256"}, "sse-kms": kms}.items():
        bucket.put(key, 70_000, **options)
        bucket.put_parts(f"{key}-parts", {1: 5 * MIB, 2: 11}, **options)


def add_hidden_keys(plain, versioned):
    """Returns the version ids of the keys that MinIO leaves out of listings, newest first, by bucket and key."""
    plain.put("a")
    versioned.put("a")
    versioned.put("marker")
    versioned.delete("marker")
    return {
        plain.name: {"a/b": [plain.put("a/b")]},
        versioned.name: {
            "a/b": [versioned.put("a/b", Tagging="hidden=yes"), versioned.delete("a/b"), versioned.put("a/b")][::-1],
            "a/b/c d": [versioned.put("a/b/c d")],
            "marker/b": [versioned.put("marker/b")],
        },
    }


def add_settings(minio):
    root = minio.root()
    root.s3.put_bucket_tagging(Bucket="plain", Tagging={"TagSet": tags(owner="team a", cost="42")})
    old_versions = {"ID": "old-versions", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}}
    old_versions["NoncurrentVersionExpiration"] = {"NoncurrentDays": 90}
    rules = {"Rules": [OLD_LOGS, old_versions]}
    root.s3.put_bucket_lifecycle_configuration(Bucket="versioned", LifecycleConfiguration=rules)
    minio.mc().run("quota", "set", "s3/plain", "--size", QUOTA_BYTES)

    Bucket(root, "public", versions=True)
    everyone = {"Principal": {"AWS": ["*"]}}
    reads = allow(["s3:GetObject"], ["arn:aws:s3:::public/*"], **everyone)
    no_drafts = deny(["s3:GetObject"], ["arn:aws:s3:::public/drafts/*"], **everyone)
    root.s3.put_bucket_policy(Bucket="public", Policy=policy(reads, no_drafts))


def subscribe_queue(account, topic_name):
    """Creates a topic with a confirmed subscription, and returns the URL of the queue that receives its messages."""
    sns, sqs = account.client("sns"), account.client("sqs")
    url = sqs.create_queue(QueueName="receiver")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    sns.subscribe(TopicArn=sns.create_topic(Name=topic_name)["TopicArn"], Protocol="sqs", Endpoint=arn)
    return url


def fill_minio(minio):
    """Returns the buckets that a writer may change, and the hidden keys."""
    root = minio.root()
    plain = fill_plain(root)
    versioned = fill_versioned(root)
    buckets = [plain, versioned, fill_suspended(root), fill_locked(root)]

    plain.put("spaces-in-a-header", Metadata={"spaces": "two  spaces"})
    plain.put_parts(GAPS_KEY, {2: 5 * MIB + 3, 5: 5 * MIB, 9: 1})
    add_equal_dates(root, versioned)
    add_encrypted(versioned)
    add_settings(minio)
    return buckets, add_hidden_keys(plain, versioned)
