"""Permissions for reading the past and for replication, and encryption contexts that name their object."""

import base64
import json

import pytest
from botocore.exceptions import ClientError
from support.errors import DENIED, OK
from support.fleet import code, compliance, moment, read, wait
from support.identities import create_user
from support.policies import SECRET, allow, allow_past, deny, policy

pytestmark = pytest.mark.any_endpoint

ON = {"Status": "Enabled"}


def outcome(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        return DENIED if code(error) == "403" else code(error)
    return OK


def user(tenant, name, *statements):
    s3 = create_user(tenant, name, policy(allow("s3:ListAllMyBuckets"), allow_past(), *statements)).s3
    wait("the user's key", s3.list_buckets)
    return s3


def alias(bucket):
    return f"{bucket}-{moment().lower().replace('-', '').replace(':', '')}-s3alias"


def tag(s3, bucket, key, value, **more):
    s3.put_object_tagging(Bucket=bucket, Key=key, Tagging={"TagSet": [{"Key": "class", "Value": value}]}, **more)


def reads(s3, bucket, key):
    """The distinct outcomes of all calls that read an object."""
    source, target = {"Bucket": bucket, "Key": key}, {"Bucket": "past-copies", "Key": "k"}
    upload = s3.create_multipart_upload(**target)["UploadId"]
    return {
        *(outcome(call, **source) for call in (s3.get_object, s3.head_object, s3.get_object_tagging)),
        outcome(s3.get_object_attributes, **source, ObjectAttributes=["ETag"]),
        outcome(s3.copy_object, **target, CopySource=source),
        outcome(s3.upload_part_copy, **target, CopySource=source, UploadId=upload, PartNumber=1),
    }


def past_by_tags(tenant, bucket, versions):
    s3 = tenant.s3
    tenant.bucket(bucket, versions=versions)
    closed, unclosed = ["kept", "deleted", "overwritten"], ["reopened", "open-deleted", "open-overwritten"]
    for key in closed + unclosed:
        s3.put_object(
            Bucket=bucket, Key=key, Body=b"old", Tagging="class=secret" if key == "reopened" else "class=open"
        )
    past = alias(bucket)
    for value in ("draft", "secret"):
        for key in closed:
            tag(s3, bucket, key, value)
    tag(s3, bucket, "reopened", "open")
    for prefix, successor in (("", "open"), ("open-", "secret")):
        s3.delete_object(Bucket=bucket, Key=f"{prefix}deleted")
        for body in (b"new", b"newer"):
            s3.put_object(Bucket=bucket, Key=f"{prefix}overwritten", Body=body, Tagging=f"class={successor}")
    by_deny = user(tenant, f"{bucket}-deny", allow("s3:*"), deny("s3:Get*", Condition=SECRET))
    if_open = allow("s3:Get*", Condition={"StringEquals": {"s3:ExistingObjectTag/class": "open"}})
    by_allow = user(tenant, f"{bucket}-allow", allow(["s3:List*", "s3:Put*"]), if_open)
    for key in closed + unclosed:
        yield (
            f"{bucket}/{key}",
            reads(by_deny, past, key) | reads(by_allow, past, key),
            {DENIED if key in closed else OK},
        )
    yield "an alias has no ACLs", outcome(by_deny.get_object_acl, Bucket=past, Key="kept"), "NoSuchBucket"


def past_of_versions(tenant):
    s3 = tenant.s3
    tenant.bucket("past-history", versions=True)
    ids = {
        key: s3.put_object(Bucket="past-history", Key=key, Body=b"old")["VersionId"]
        for key in ("noncurrent", "purged", "by-id", "open")
    }
    past = alias("past-history")
    for key in ("noncurrent", "purged"):
        s3.put_object(Bucket="past-history", Key=key, Body=b"new")
        tag(s3, "past-history", key, "secret", VersionId=ids[key])
    s3.delete_object(Bucket="past-history", Key="purged", VersionId=ids["purged"])
    by_id = deny("s3:GetObjectVersion", Condition={"StringEquals": {"s3:VersionId": ids["by-id"]}})
    reader = user(tenant, "reader", allow("s3:*"), deny("s3:Get*", Condition=SECRET), by_id)
    for key in ids:
        yield key, reads(reader, past, key), {OK if key == "open" else DENIED}
    other = user(
        tenant,
        "other",
        allow("s3:*"),
        deny("s3:Get*", "arn:aws:s3:::past-copies/*", Condition=SECRET),
        deny("s3:GetObjectVersionTagging"),
    )
    yield "unknown tags that do not matter", read(other, past, "purged"), b"old"
    yield "tags of versions", outcome(other.get_object_tagging, Bucket=past, Key="open"), DENIED
    if_not_secret = allow("s3:Get*", Condition={"StringNotEquals": SECRET["StringEquals"]})
    yield (
        "unknown tags in an Allow",
        read(user(tenant, "negated", allow("s3:List*"), if_not_secret), past, "purged"),
        DENIED,
    )


def past_by_prefix(tenant):
    tenant.bucket("past-homes")
    for key in ("home/a/docs/k", "home/b/docs/k"):
        tenant.s3.put_object(Bucket="past-homes", Key=key, Body=b"old")
    past = alias("past-homes")
    for name, condition in {
        "pattern": {"StringLike": {"s3:prefix": "home/a/*"}},
        "folder": {"StringEquals": {"s3:prefix": "home/a/"}},
        "browser": {"StringEquals": {"s3:prefix": ["", "home/", "home/a/docs/"], "s3:delimiter": "/"}},
    }.items():
        s3 = user(tenant, name, allow(["s3:Get*", "s3:Put*"]), allow("s3:ListBucket*", Condition=condition))
        yield name, [reads(s3, past, f"home/{folder}/docs/k") for folder in "ab"], [{OK}, {DENIED}]


def role(tenant, name, *statements):
    iam, trust = (
        tenant.client("iam"),
        {"Effect": "Allow", "Principal": {"Service": "s3.amazonaws.com"}, "Action": "sts:AssumeRole"},
    )
    arn = iam.create_role(RoleName=name, AssumeRolePolicyDocument=policy(trust))["Role"]["Arn"]
    iam.put_role_policy(RoleName=name, PolicyName="own", PolicyDocument=policy(*statements))
    return arn


def rules(arn, to, key):
    destination = {
        "Bucket": f"arn:aws:s3:::{to}",
        "EncryptionConfiguration": {"ReplicaKmsKeyID": key},
        "AccessControlTranslation": {"Owner": "Destination"},
    }
    rule = {
        "Priority": 1,
        "Filter": {},
        "DeleteMarkerReplication": ON,
        "SourceSelectionCriteria": {"SseKmsEncryptedObjects": ON},
    }
    return {"Role": arn, "Rules": [rule | ON | {"Destination": destination}]}


def settled(s3, bucket, key):
    return wait(
        f"the replication of {key}", lambda: {s3.head_object(Bucket=bucket, Key=key)["ReplicationStatus"]} - {"PENDING"}
    ).pop()


def encrypted(key, context):
    return {
        "ServerSideEncryption": "aws:kms",
        "SSEKMSKeyId": key,
        "SSEKMSEncryptionContext": base64.b64encode(json.dumps(context).encode()).decode(),
    }


def replication_roles(tenant, key):
    s3, everything = tenant.s3, allow(["s3:*", "kms:*"])
    tenant.bucket("replicas", lock=True)
    sufficient = {
        "encrypt": [allow(["s3:*", "kms:Decrypt", "kms:Encrypt"])],
        "tags-included": [allow(["s3:GetObjectVersionForReplication", "s3:ReplicateObject", "kms:*"])],
        "older": [
            allow(
                ["s3:GetObjectVersion", "s3:ReplicateObject", "s3:ReplicateTags", "kms:Decrypt", "kms:GenerateDataKey"]
            )
        ],
        "older-denied": [everything, deny(["s3:GetObjectVersion", "kms:GenerateDataKey"])],
    }
    needed = [
        "s3:GetObjectVersionForReplication",
        "s3:GetObjectVersionTagging",
        "s3:GetObjectRetention",
        "s3:GetObjectLegalHold",
    ]
    needed += ["s3:ReplicateTags", "s3:ObjectOwnerOverrideToBucketOwner", "kms:Encrypt"]
    roles = sufficient | {action.lower().replace(":", "-"): [everything, deny(action)] for action in needed}
    roles["decrypt-only"] = [allow(["s3:*", "kms:Decrypt"])]
    for name, statements in roles.items():
        tenant.bucket(name, lock=True)
        s3.put_bucket_replication(
            Bucket=name, ReplicationConfiguration=rules(role(tenant, name, *statements), "replicas", key)
        )
        s3.put_object(
            Bucket=name,
            Key=name,
            Body=b"body",
            Tagging="a=b",
            ObjectLockLegalHoldStatus="ON",
            **compliance(),
            **encrypted(key, {}),
        )
    for name in roles:
        yield (
            name,
            (settled(s3, name, name), read(s3, "replicas", name)),
            ("COMPLETED", b"body") if name in sufficient else ("FAILED", "NoSuchKey"),
        )
    s3.put_bucket_policy(
        Bucket="replicas", Policy=policy(deny("s3:ReplicateTags", "arn:aws:s3:::replicas/older", Principal="*"))
    )
    s3.delete_object_tagging(Bucket="older", Key="older")
    yield (
        "removing tags",
        (settled(s3, "older", "older"), len(s3.get_object_tagging(Bucket="replicas", Key="older")["TagSet"])),
        ("FAILED", 1),
    )


def replication_locks(tenant, key):
    s3, configuration = tenant.s3, rules(role(tenant, "locks", allow("s3:*")), "target", key)
    lock = {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled"}}
    for bucket in ("locked", "locked-later", "target"):
        tenant.bucket(bucket, versions=True, lock=bucket == "locked")
    s3.put_bucket_replication(Bucket="locked-later", ReplicationConfiguration=configuration)
    for expected in ("InvalidRequest", OK):
        yield (
            "a rule after the lock",
            outcome(s3.put_bucket_replication, Bucket="locked", ReplicationConfiguration=configuration),
            expected,
        )
        yield (
            "a lock after the rule",
            outcome(s3.put_object_lock_configuration, Bucket="locked-later", **lock),
            expected,
        )
        s3.put_object_lock_configuration(Bucket="target", **lock)


def foreign_locks(tenant, key):
    other, arn = tenant.fleet.account("other"), role(tenant, "foreign", allow("s3:*"))
    if other.cell() == tenant.cell():
        tenant.fleet.run("account", "move", other.id, "--to", tenant.other_cell())
    other.bucket("foreign", versions=True)
    tenant.bucket("exported", lock=True)

    def configure():
        return outcome(
            tenant.s3.put_bucket_replication, Bucket="exported", ReplicationConfiguration=rules(arn, "foreign", key)
        )

    yield "a stranger learns nothing about a bucket", configure(), OK
    other.s3.put_bucket_policy(
        Bucket="foreign", Policy=policy(allow("s3:ReplicateObject", "arn:aws:s3:::foreign/*", Principal={"AWS": arn}))
    )
    yield "an unlocked bucket in another cell", configure(), "InvalidRequest"
    other.s3.put_object_lock_configuration(Bucket="foreign", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
    yield "a locked bucket in another cell", configure(), OK
    tenant.fleet.control_plane("kill")
    yield "a bucket that cannot be checked", configure(), "ServiceUnavailable"


def contexts(tenant, key):
    s3, arn = tenant.s3, "arn:aws:s3:::contexts"
    for bucket in ("contexts", "mirror"):
        tenant.bucket(bucket, versions=True)
    s3.put_bucket_replication(
        Bucket="contexts",
        ReplicationConfiguration=rules(role(tenant, "contexts", allow(["s3:*", "kms:*"])), "mirror", key),
    )
    s3.put_object(Bucket="contexts", Key="k", Body=b"first")
    for context, bucket_key, expected in [
        ({"aws:s3:arn": f"{arn}/other"}, False, "InvalidArgument"),
        ({"AWS:S3:ARN": f"{arn}/k"}, False, "InvalidArgument"),
        ({"aws:s3:arn": arn}, False, "InvalidArgument"),
        ({"aws:s3:arn": arn}, True, OK),
        ({"aws:s3:arn": f"{arn}/k"}, False, OK),
    ]:
        at = {"Bucket": "contexts", "Key": "k", "BucketKeyEnabled": bucket_key, **encrypted(key, context)}
        found = (
            outcome(s3.create_multipart_upload, **at),
            outcome(s3.copy_object, **at, CopySource="contexts/k"),
            outcome(s3.put_object, **at, Body=b"body"),
        )
        yield context, set(found), {expected}
    yield (
        "a replicated context",
        (settled(s3, "contexts", "k"), read(s3, "contexts", "k"), read(s3, "mirror", "k")),
        ("COMPLETED", b"body", b"body"),
    )


def verify(*checks):
    """Each check yields a name, a result and the expected result. Reports all differences together."""
    wrong = [
        f"{name}: {found}, expected {expected}"
        for check in checks
        for name, found, expected in check
        if found != expected
    ]
    assert not wrong, "\n".join(wrong)


@pytest.mark.shared
def test_the_past_is_read_under_todays_rules_and_tags(fleet, account):
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"])
    account.bucket("past-copies")
    verify(
        past_by_tags(account, "past-plain", versions=False),
        past_by_tags(account, "past-versioned", versions=True),
        past_of_versions(account),
        past_by_prefix(account),
    )


def test_replication_uses_the_permissions_and_contexts_of_s3(fleet):
    tenant = fleet.account("tenant")
    key = tenant.client("kms").create_key()["KeyMetadata"]["Arn"]
    verify(
        replication_roles(tenant, key),
        replication_locks(tenant, key),
        contexts(tenant, key),
        foreign_locks(tenant, key),
    )
