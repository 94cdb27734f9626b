"""Replication by bucket, as boto3 sees it: replication.py PROGRAMS DATA CASE"""

import datetime
import os
import sys

from clients.sse import CHUNK, INLINE, PART, UNSTATED, Bucket, connect, equal, has, policy, refusal, sse_kms
from moves import Tenant, command, nodes, until
from regions import FAR, NEAR, far_cell

ON, OFF = {"Status": "Enabled"}, {"Status": "Disabled"}


def versioned(tenant, name, **options):
    tenant.s3.create_bucket(Bucket=f"{name}-{tenant.id}", **options)
    tenant.s3.put_bucket_versioning(Bucket=f"{name}-{tenant.id}", VersioningConfiguration=ON)
    return Bucket(tenant.s3, f"{name}-{tenant.id}")


def status(bucket, key, **more):
    return bucket.s3.head_object(**bucket.at(key), **more).get("ReplicationStatus")


def becomes(expected, bucket, key):
    until(f"{key} is {expected}", lambda: status(bucket, key) == expected)


def history(bucket, prefix):
    listed = bucket.s3.list_object_versions(Bucket=bucket.name, Prefix=prefix)
    return [[one.get(name) for name in ("Key", "VersionId", "IsLatest", "LastModified", "ETag", "Size")] for one in listed.get("Versions", []) + listed.get("DeleteMarkers", [])]


def everything():
    far_cell()
    tenant, other = Tenant(), Tenant("--region", FAR)
    s3, iam = tenant.s3, tenant.iam
    source, near, far = versioned(tenant, "source", ObjectLockEnabledForBucket=True), versioned(tenant, "near", ObjectLockEnabledForBucket=True), versioned(other, "far")
    source.put("all/before", b"body", UNSTATED)
    trust = lambda who: policy({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": who})
    role = iam.create_role(RoleName="replication", AssumeRolePolicyDocument=trust({"Service": "s3.amazonaws.com"}))["Role"]["Arn"]
    untrusting = iam.create_role(RoleName="other", AssumeRolePolicyDocument=trust({"AWS": tenant.id}))["Role"]["Arn"]
    actions = ["s3:GetObjectVersionForReplication", "s3:ReplicateObject", "s3:ReplicateDelete", "s3:ReplicateTags", "kms:Decrypt", "kms:GenerateDataKey"]
    iam.put_role_policy(RoleName="replication", PolicyName="all", PolicyDocument=policy({"Effect": "Allow", "Action": actions, "Resource": "*"}))
    keys = [tenant.kms.create_key()["KeyMetadata"]["Arn"] for _ in range(2)]
    to = lambda bucket, **more: {"Bucket": f"arn:aws:s3:::{bucket.name}"} | more
    rules = [
        {"ID": "all", "Priority": 1, "Filter": {"Prefix": "all/"}, "DeleteMarkerReplication": ON, "Destination": to(far, Account=other.id)} | ON,
        {"ID": "near", "Priority": 2, "Filter": {}, "DeleteMarkerReplication": OFF, "Destination": to(near, EncryptionConfiguration={"ReplicaKmsKeyID": keys[1]})}
        | ON | {"SourceSelectionCriteria": {"SseKmsEncryptedObjects": ON}},
    ]
    configure = lambda client, role: refusal(client.put_bucket_replication, Bucket=source.name, ReplicationConfiguration={"Role": role, "Rules": rules})
    equal(configure(s3, untrusting), (400, "InvalidRequest"))
    iam.create_user(UserName="ada")
    iam.put_user_policy(UserName="ada", PolicyName="s3", PolicyDocument=policy({"Effect": "Allow", "Action": "s3:*", "Resource": "*"}))
    key = iam.create_access_key(UserName="ada")["AccessKey"]
    equal(configure(connect("s3", key["AccessKeyId"], key["SecretAccessKey"]), role), (403, "AccessDenied"), "without iam:PassRole")
    equal(configure(s3, role), None)
    equal(s3.get_bucket_replication(Bucket=source.name)["ReplicationConfiguration"], {"Role": role, "Rules": rules})

    # The other account has not agreed yet.
    command("account", "regions", tenant.id, NEAR, FAR)
    source.put("all/refused", b"body", UNSTATED)
    becomes("FAILED", source, "all/refused")
    equal((history(far, ""), status(near, "all/refused")), ([], "REPLICA"))
    other.s3.put_bucket_policy(Bucket=far.name, Policy=policy({"Effect": "Allow", "Principal": {"AWS": role}, "Action": "s3:Replicate*", "Resource": f"arn:aws:s3:::{far.name}/*"}))
    becomes("COMPLETED", source, "all/refused")

    bodies = {f"all/new/{size}": os.urandom(size) for size in (0, 100, INLINE + 1, 2 * CHUNK + 1)}
    for key, body in bodies.items():
        source.put(key, b"older", UNSTATED)
        source.put(key, body, UNSTATED, Tagging="t=v", Metadata={"m": "v"})
    parts, upload = [os.urandom(PART), b"last"], source.begin("all/new/parts", UNSTATED)
    source.complete(upload, source.send_parts(upload, parts, UNSTATED))
    source.put("all/new/hidden", b"body", UNSTATED)
    s3.delete_object(**source.at("all/new/hidden"))
    source.put("all/named", b"secret" * INLINE, sse_kms(keys[0], keys[0]))
    tomorrow = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(days=1)
    source.put("locked", b"body", UNSTATED, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=tomorrow)
    for key in [*bodies, "all/new/parts", "all/named", "locked"]:
        becomes("COMPLETED", source, key)
    until("the histories are equal", lambda: history(far, "all/new/") == history(source, "all/new/"))
    for replica in (near, far):
        for key, body in bodies.items():
            has(replica.expect(key, body, UNSTATED), ReplicationStatus="REPLICA", Metadata={"m": "v"}, TagCount=1)
        replica.expect("all/new/parts", b"".join(parts), UNSTATED)
    near.expect("all/named", b"secret" * INLINE, sse_kms(keys[1], keys[1]))
    near.expect("all/new/hidden", b"body", UNSTATED)
    has(s3.head_object(**near.at("locked")), ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=tomorrow)
    equal((history(far, "all/named"), history(near, "all/before"), status(source, "all/before")), ([], [], None), "what S3 does not copy")

    # While a destination is dead, the source takes writes and deletes, and the other destination gets its replicas.
    command("node", "kill", *nodes(FAR))
    s3.put_object_tagging(**source.at("all/new/100"), Tagging={"TagSet": [{"Key": "t", "Value": "later"}]})
    s3.delete_object(**source.at("all/new/0"), VersionId=history(source, "all/new/0")[0][1])
    source.put("all/waits", b"body", UNSTATED)
    until("the other destination has it", lambda: history(near, "all/waits"))
    equal(status(source, "all/waits"), "PENDING")
    command("account", "move", tenant.id, "--to", tenant.other)
    command("node", "start", *nodes(FAR))
    for key in ("all/waits", "all/new/100"):
        becomes("COMPLETED", source, key)
    until("the router reaches the cell", lambda: not refusal(other.s3.list_buckets))
    equal(other.s3.get_object_tagging(**far.at("all/new/100"))["TagSet"], [{"Key": "t", "Value": "later"}])
    equal(len(history(far, "all/new/0")), 2, "the deletion of a version is not replicated")

    command("account", "regions", tenant.id, NEAR)
    source.put("all/stays", b"body", UNSTATED)
    becomes("FAILED", source, "all/stays")
    equal(history(far, "all/stays"), [], "residency")

    s3.delete_bucket_replication(Bucket=source.name)
    source.put("all/after", b"body", UNSTATED)
    equal((status(source, "all/after"), refusal(s3.get_bucket_replication, Bucket=source.name)), (None, (404, "ReplicationConfigurationNotFoundError")))


globals()[sys.argv[3]]()
