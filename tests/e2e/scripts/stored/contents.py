"""Fills an installation with one of everything that a tenant can store, and records how it reads back."""

import datetime
import json
import os

from support.fleet import Account, compliance, moment, wait
from support.policies import allow, policy
from support.stored import Caller

FLEET_FILE = """
[backups]
target = "/srv/bulkhead/backups"
key = { file = "backup.key" }
drill_days = 0

[settings]
"cell.compaction" = "gentle"
bake_seconds = 0

[accounts.team-a]
email = "team-a@example.org"
quota = { bytes = "100MiB", objects = 1000, buckets = 10 }

[accounts.team-a.keys.owner]
secret = { file = "owner.secret" }

[accounts.team-a.keys.uploads]
secret = { file = "uploads.secret" }

[accounts.team-a.buckets.photos]
policy = '''{"Version": "2012-10-17", "Statement": [{"Sid": "Private", "Effect": "Deny", "Principal": "*",
  "Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/private/*"}]}'''

[accounts.team-a.buckets.records]
versioning = true
object_lock = true
retention = { mode = "governance", days = 30 }

[accounts.team-a.users.reader]
policies.read = '{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}}'
policies.list = '{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "*"}}'

[accounts.team-a.users.reader.keys.reader]
secret = { file = "reader.secret" }
"""
DECLARED_KEYS = ("owner", "uploads", "reader")
BUCKET_SETTINGS = ("versioning", "policy", "tagging", "cors", "lifecycle_configuration", "encryption", "acl")
BUCKET_SETTINGS += ("notification_configuration", "ownership_controls")


class Recorder(Caller):
    """Collects calls with their answers."""

    def __init__(self, installation):
        super().__init__(installation, {})
        self.calls = []

    def add_key(self, name, account_id, key_id, secret):
        self.keys[name] = {"account_id": account_id, "access_key_id": key_id, "secret_access_key": secret}
        return Account(self.installation, self.keys[name])

    def record(self, key, service, operation, **args):
        call = {"key": key, "service": service, "operation": operation, "args": args}
        self.calls.append(call | {"answer": self.answer(call)})
        return self.calls[-1]["answer"]

    def take_calls(self):
        calls, self.calls = self.calls, []
        return calls

    def record_buckets(self, key):
        for bucket in [bucket["Name"] for bucket in self.record(key, "s3", "list_buckets")["Buckets"]]:
            for operation in [f"get_bucket_{name}" for name in BUCKET_SETTINGS] + ["get_public_access_block"]:
                self.record(key, "s3", operation, Bucket=bucket)
            self.record(key, "s3", "list_objects_v2", Bucket=bucket)

            operations = ["get_object", "get_object_tagging"]
            if "error" not in self.record(key, "s3", "get_object_lock_configuration", Bucket=bucket):
                operations += ["get_object_retention", "get_object_legal_hold"]
            for version in self.record(key, "s3", "list_object_versions", Bucket=bucket).get("Versions", []):
                for operation in operations:
                    self.record(key, "s3", operation, Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])

    def record_identities(self, key):
        for user in [user["UserName"] for user in self.record(key, "iam", "list_users")["Users"]]:
            for operation in ("list_access_keys", "list_attached_user_policies", "list_groups_for_user"):
                self.record(key, "iam", operation, UserName=user)
            for name in self.record(key, "iam", "list_user_policies", UserName=user)["PolicyNames"]:
                self.record(key, "iam", "get_user_policy", UserName=user, PolicyName=name)
        self.record(key, "iam", "list_roles")
        for found in self.record(key, "iam", "list_policies", Scope="Local")["Policies"]:
            self.record(key, "iam", "get_policy_version", PolicyArn=found["Arn"], VersionId=found["DefaultVersionId"])


def write_fleet_file(directory):
    (directory / "backups").mkdir()
    (directory / "backup.key").write_text(os.urandom(32).hex())
    for name in DECLARED_KEYS:
        (directory / f"{name}.secret").write_text(f"the-secret-of-{name}")
    (directory / "fleet.toml").write_text(FLEET_FILE)


def write_objects(s3, bucket):
    put = s3.put_object
    put(Bucket=bucket, Key="empty", Body=b"")
    put(Bucket=bucket, Key="Grüße/日本語 +&%.txt", Body=b"inline", Metadata={"origin": "stored"}, Tagging="colour=blue")
    put(Bucket=bucket, Key="chunk", Body=os.urandom(20_000), ContentType="image/png")
    s3.copy_object(Bucket=bucket, Key="copy", CopySource={"Bucket": bucket, "Key": "chunk"})

    upload = {"Bucket": bucket, "Key": "multipart"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    etag = s3.upload_part(**upload, PartNumber=1, Body=os.urandom(17_000))["ETag"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})


def write_versions(s3):
    for body in (b"first", os.urandom(17_000)):
        s3.put_object(Bucket="records", Key="versions", Body=body)
    s3.delete_object(Bucket="records", Key="versions")
    s3.put_object(Bucket="records", Key="held", Body=b"held", ObjectLockLegalHoldStatus="ON")
    return s3.put_object(Bucket="records", Key="locked", Body=b"locked", **compliance())["VersionId"]


def configure_bucket(s3):
    s3.put_bucket_tagging(Bucket="photos", Tagging={"TagSet": [{"Key": "team", "Value": "a"}]})
    cors_rule = {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://example.org"]}
    s3.put_bucket_cors(Bucket="photos", CORSConfiguration={"CORSRules": [cors_rule]})
    lifecycle_rule = {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 30}}
    s3.put_bucket_lifecycle_configuration(Bucket="photos", LifecycleConfiguration={"Rules": [lifecycle_rule]})


def create_identities(recorder, account):
    iam = account.client("iam")
    arn = iam.create_policy(PolicyName="photos", PolicyDocument=policy(allow("s3:*", "arn:aws:s3:::photos/*")))["Policy"]["Arn"]
    iam.create_group(GroupName="editors")
    iam.attach_group_policy(GroupName="editors", PolicyArn=arn)
    iam.create_user(UserName="editor")
    iam.add_user_to_group(GroupName="editors", UserName="editor")

    trust = {"Effect": "Allow", "Principal": {"AWS": account.id}, "Action": "sts:AssumeRole"}
    iam.create_role(RoleName="auditor", AssumeRolePolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": [trust]}))
    iam.attach_role_policy(RoleName="auditor", PolicyArn="arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess")

    for name in ("deleted", "inactive", "editor"):
        key = iam.create_access_key(UserName="editor")["AccessKey"]
        recorder.add_key(name, account.id, key["AccessKeyId"], key["SecretAccessKey"])
        if name == "deleted":
            iam.delete_access_key(UserName="editor", AccessKeyId=key["AccessKeyId"])
        if name == "inactive":
            iam.update_access_key(UserName="editor", AccessKeyId=key["AccessKeyId"], Status="Inactive")


def revoke_declared_access(recorder, account):
    """Makes the account differ from the fleet file."""
    account.client("iam").delete_user_policy(UserName="reader", PolicyName="list")
    secret_file = f"{recorder.installation.dir}/replaced.secret"
    with open(secret_file, "w") as file:
        file.write("a-secret-chosen-by-hand")
    recorder.installation.run("key", "create", account.id, "--key-id", "uploads", "--secret-file", secret_file, "--replace")
    recorder.add_key("replaced", account.id, "uploads", "a-secret-chosen-by-hand")


def fill_team(recorder):
    """Fills the account of the fleet file. Returns the calls that a restored backup must answer in the same way."""
    account_id = recorder.installation.json("account", "show", "team-a")["account_id"]
    account, *_ = [recorder.add_key(name, account_id, name, f"the-secret-of-{name}") for name in DECLARED_KEYS]
    s3 = account.s3
    wait("the account's buckets", lambda: s3.head_bucket(Bucket="records"))
    write_objects(s3, "photos")
    s3.put_object(Bucket="photos", Key="private/diary", Body=b"private")
    locked_version = write_versions(s3)
    configure_bucket(s3)
    create_identities(recorder, account)
    revoke_declared_access(recorder, account)

    wait("the undo log", lambda: recorder.installation.json("account", "undo-log", account_id)["days"] > 0)
    for key in ("overwritten", "deleted"):
        s3.put_object(Bucket="photos", Key=key, Body=os.urandom(17_000))
    before = datetime.datetime.fromisoformat(moment())
    s3.put_object(Bucket="photos", Key="overwritten", Body=b"later")
    s3.delete_object(Bucket="photos", Key="deleted")

    recorder.record_buckets("owner")
    recorder.record_identities("owner")
    recorder.record("owner", "s3", "delete_object", Bucket="records", Key="locked", VersionId=locked_version)
    for key in ("reader", "editor", "deleted", "inactive", "uploads", "replaced"):
        recorder.record(key, "s3", "get_object", Bucket="photos", Key="chunk")
        recorder.record(key, "s3", "list_objects_v2", Bucket="records")
    calls_for_backup = recorder.take_calls()

    alias = f"photos-{before:%Y%m%dt%H%M%Sz}-s3alias"
    for key in ("overwritten", "deleted"):
        assert "Body" in recorder.record("owner", "s3", "get_object", Bucket=alias, Key=key)

    upload = {"Bucket": "photos", "Key": "unfinished"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    s3.upload_part(**upload, PartNumber=1, Body=os.urandom(17_000))
    recorder.record("owner", "s3", "list_parts", **upload)

    sqs = account.client("sqs")
    queue = sqs.create_queue(QueueName="jobs")["QueueUrl"]
    sqs.send_message(QueueUrl=queue, MessageBody="waiting")
    recorder.record("owner", "sqs", "get_queue_attributes", QueueUrl=queue, AttributeNames=["All"])
    return calls_for_backup
