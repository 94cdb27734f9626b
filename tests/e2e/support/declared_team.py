"""A fleet file that grants access in four ways, and the means to revoke and to check each of them."""

import json
from pathlib import Path

from botocore import UNSIGNED
from botocore.config import Config
from support.fleet import Account, new_client, read, wait
from support.policies import allow, deny, policy

SECRETS = {"owner": "the-owners-secret", "uploads": "the-leaked-secret", "reader-key": "the-readers-secret"}
NEW_SECRET = "a-new-secret-for-uploads"
ALL_WAYS = {"key", "user", "public bucket", "public prefix"}


def public(bucket):
    return allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*", Principal="*")


LINES = {
    "account": '[accounts.team]\nemail = "team@example.org"\nkeys.owner.secret = { file = "owner" }',
    "key": 'keys.uploads.secret = { file = "uploads" }',
    "private bucket": "buckets.private = {}",
    "public bucket": f"buckets.photos.policy = '{policy(public('photos'))}'",
    "public prefix": f"buckets.site.policy = '{policy(public('site'))}'",
    "user": 'users.reader.keys.reader-key.secret = { file = "reader-key" }\n'
    f"users.reader.policies.read = '{policy(allow('s3:GetObject'))}'",
}


def signer(fleet, key_id, secret):
    return Account(fleet, {"account_id": None, "access_key_id": key_id, "secret_access_key": secret})


def anonymous(fleet):
    return new_client("s3", endpoint_url=fleet.s3_url, config=Config(signature_version=UNSIGNED))


def reported(fleet):
    """What the health report says about declarations."""
    problems = json.loads(fleet.run("health", "--json", check=False).stdout)["problems"]
    return " ".join(problem["what"] for problem in problems if problem["kind"] == "declaration-differs")


class Team:
    def __init__(self, fleet):
        self.fleet = fleet
        self.file = Path(fleet.dir, "fleet.toml")
        for name, secret in SECRETS.items():
            Path(fleet.dir, name).write_text(secret)
        self.write()
        self.owner = signer(fleet, "owner", SECRETS["owner"])

    def write(self, without=(), more=""):
        self.file.write_text("\n".join([*(line for name, line in LINES.items() if name not in without), more]))

    def fill(self):
        for bucket in ("private", "photos", "site"):
            wait("the bucket", lambda bucket=bucket: self.owner.s3.put_object(Bucket=bucket, Key="drafts/a", Body=b"a"))
        self.wait_for(ALL_WAYS)

    def ways(self):
        """The ways in which an object can be read."""
        clients = {
            "key": (signer(self.fleet, "uploads", SECRETS["uploads"]).s3, "private"),
            "user": (signer(self.fleet, "reader-key", SECRETS["reader-key"]).s3, "private"),
            "public bucket": (anonymous(self.fleet), "photos"),
            "public prefix": (anonymous(self.fleet), "site"),
        }
        assert read(self.owner.s3, "private", "drafts/a") == b"a"
        return {way for way, (s3, bucket) in clients.items() if read(s3, bucket, "drafts/a") == b"a"}

    def wait_for(self, ways):
        wait(f"access by {ways}", lambda: self.ways() == set(ways))

    def revoke_by_hand(self):
        secret_file = Path(self.fleet.dir, "new")
        secret_file.write_text(NEW_SECRET)
        self.fleet.run("key", "create", "team", "--key-id", "uploads", "--secret-file", secret_file, "--replace")
        self.owner.client("iam").delete_user_policy(UserName="reader", PolicyName="read")
        self.owner.s3.delete_bucket_policy(Bucket="photos")
        no_drafts = deny("s3:GetObject", "arn:aws:s3:::site/drafts/*", Principal="*", Sid="NoDrafts")
        self.owner.s3.put_bucket_policy(Bucket="site", Policy=policy(public("site"), no_drafts))
        self.wait_for(set())

    def assert_revocations_hold(self):
        assert self.ways() == set()
        assert read(signer(self.fleet, "uploads", NEW_SECRET).s3, "private", "drafts/a") == b"a"
        subjects = ("access key uploads", "policy read of user reader", "bucket photos", "bucket site")
        wait("the health report", lambda: all(subject in reported(self.fleet) for subject in subjects))
