"""MinIO's users, groups and service accounts, and the requests that show what each of them may do."""

import io
import json
import zipfile

from botocore.exceptions import ClientError
from imports.contents import in_days
from imports.sources import s3_client, signed_request
from support.fleet import read
from support.policies import allow, deny, policy, tags

EVERYTHING = ["arn:aws:s3:::*"]
POLICIES = {
    # In MinIO, this Deny also covers the versions of objects.
    "no-secrets": [
        allow(["s3:*"], EVERYTHING),
        deny(["s3:GetObject", "s3:DeleteObject"], ["arn:aws:s3:::versioned/secret/*"]),
    ],
    "no-tagging": [deny(["s3:GetObjectTagging", "s3:PutObjectTagging", "s3:DeleteObjectTagging"], EVERYTHING)],
    "home": [
        allow(["s3:GetObject", "s3:PutObject"], ["arn:aws:s3:::versioned/${aws:username}/*"]),
        allow(["s3:ListBucket"], ["arn:aws:s3:::versioned"], Condition={"StringLike": {"s3:prefix": ["alice/*"]}}),
    ],
}
USERS = {
    "reader": ["readonly"],
    "writer": ["writeonly"],
    "editor@example.org": ["no-secrets"],
    "alice": ["home"],
    "disabled": ["readwrite"],
    "member": [],
    "restricted-member": ["readwrite"],
    "former-member": [],
    "newcomer": [],
}
GROUPS = {
    "staff": ("no-secrets", "member"),
    "restricted": ("no-tagging", "restricted-member"),
    "disabled-group": ("readwrite", "former-member"),
}
READ_ONLY = [allow(["s3:GetObject"], EVERYTHING)]
# The parent and the session policy of each service account.
SERVICE_ACCOUNTS = {
    "editor-job": ("editor@example.org", None),
    "editor-report": ("editor@example.org", READ_ONLY),
    "reader-wants-more": ("reader", [allow(["s3:*"], EVERYTHING)]),
    "alice-job": ("alice", None),
    "job-of-disabled": ("disabled", None),
    "disabled-job": ("reader", None),
    "root-job": ("source-root", POLICIES["no-secrets"]),
}
EXPIRING_KEY = "editor-report"
EXPIRY = in_days(20)
ANONYMOUS = None
KEYS = [*USERS, *SERVICE_ACCOUNTS, "source-root", ANONYMOUS]

OBJECTS = [("versioned", "alice/file"), ("versioned", "secret/file"), ("public", "page"), ("public", "drafts/page")]
# Every application makes these requests. For the others, Bulkhead may be stricter than MinIO.
ORDINARY_REQUESTS = {"list", "get", "head", "get version", "put", "delete", "get tags", "put tags"}


def secret_of(key):
    return f"{key}-secret"


def client(server, key):
    return s3_client(server.s3_url, key, key and secret_of(key))


def can_read(server, key, bucket="data", name="file"):
    return isinstance(read(client(server, key), bucket, name), bytes)


def load_identities(minio, policies, users, groups=None, service_accounts=None):
    """Uses the call of `mc admin cluster iam import`, because `mc admin user add` takes a second of CPU time."""
    groups = groups or {}
    files = {
        "policies": {name: json.loads(policy(*statements)) for name, statements in policies.items()},
        "users": {name: {"secretKey": secret_of(name), "status": "enabled"} for name in users},
        "groups": {name: {"version": 1, "status": "enabled", "members": [member]} for name, (_, member) in groups.items()},
        "svcaccts": {
            name: {
                "parent": parent,
                "accessKey": name,
                "secretKey": secret_of(name),
                "sessionPolicy": statements and json.loads(policy(*statements)),
                "status": "on",
                "expiration": EXPIRY.isoformat() if name == EXPIRING_KEY else None,
            }
            for name, (parent, statements) in (service_accounts or {}).items()
        },
        "user_mappings": {name: {"version": 1, "policy": ",".join(names)} for name, names in users.items() if names},
        "group_mappings": {name: {"version": 1, "policy": attached} for name, (attached, _) in groups.items()},
    }

    body = io.BytesIO()
    with zipfile.ZipFile(body, "w") as archive:
        for name, document in files.items():
            archive.writestr(f"iam-assets/{name}.json", json.dumps(document))
    response = signed_request(minio.root(), "PUT", "/minio/admin/v3/import-iam", body.getvalue())
    assert response.status == 200, response.data


def add_identities(minio):
    load_identities(minio, POLICIES, USERS, GROUPS, SERVICE_ACCOUNTS)


def revoke_some_access(mc):
    mc.run("admin", "user", "disable", "s3", "disabled")
    mc.run("admin", "group", "disable", "s3", "disabled-group")
    mc.run("admin", "user", "svcacct", "disable", "s3", "disabled-job")


def is_allowed(call, **parameters):
    try:
        response = call(**parameters)
    except ClientError as failure:
        if failure.response["ResponseMetadata"]["HTTPStatusCode"] != 403:
            raise
        return False
    if "Body" in response:
        response["Body"].read()
    return True


def allowed_requests(root, s3):
    """Makes each request with the client `s3`, and returns the name and the path of those that are allowed."""
    allowed = set()
    tagging = {"Tagging": {"TagSet": tags(colour="red")}}
    for bucket, key in OBJECTS:
        current = {"Bucket": bucket, "Key": key}
        version = current | {"VersionId": root.put_object(**current, Body=b"data")["VersionId"]}
        requests = {
            "list": (s3.list_objects_v2, {"Bucket": bucket, "Prefix": key}),
            "list versions": (s3.list_object_versions, {"Bucket": bucket, "Prefix": key, "MaxKeys": 1}),
            "get": (s3.get_object, current),
            "head": (s3.head_object, current),
            "get version": (s3.get_object, version),
            "get attributes": (s3.get_object_attributes, version | {"ObjectAttributes": ["ETag"]}),
            "copy version": (s3.copy_object, {"Bucket": "versioned", "Key": "alice/copy", "CopySource": dict(version)}),
            "get tags": (s3.get_object_tagging, current),
            "get version tags": (s3.get_object_tagging, version),
            "put tags": (s3.put_object_tagging, current | tagging),
            "put version tags": (s3.put_object_tagging, version | tagging),
            "delete version tags": (s3.delete_object_tagging, version),
            "put": (s3.put_object, current),
            "delete version": (s3.delete_object, version),
            "delete": (s3.delete_object, current),
        }
        allowed |= {(name, f"{bucket}/{key}") for name, (call, options) in requests.items() if is_allowed(call, **options)}

    versioning = {"VersioningConfiguration": {"Status": "Enabled"}}
    for name, call, options in [
        ("get policy", s3.get_bucket_policy, {}),
        ("put versioning", s3.put_bucket_versioning, versioning),
    ]:
        if is_allowed(call, Bucket="public", **options):
            allowed.add((name, "public"))
    return allowed


def permissions(server):
    root = client(server, "source-root")
    return {key: allowed_requests(root, client(server, key)) for key in KEYS}
