"""An account with one resource of each kind. Applies the changes of `access_changes`, and finds out who can do what."""

import itertools
import json
import re
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlencode

from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.exceptions import ClientError
from support.access_changes import GROUPS, OBJECTS, POLICIES, USERS
from support.fleet import NEAR, code, wait
from support.policies import allow, deny, policy, tags
from support.sessions import assume, client, credentials, keys_of

NOTHING = deny("s3:PutBucketWebsite")


def attempt(call, **parameters):
    """Returns None if the request is refused."""
    try:
        return call(**parameters)
    except ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] < 500, code(error)
        return None


def kind_of(slot):
    return slot.rstrip("01")


class Tenant:
    def __init__(self, account, partner):
        self.account = account
        self.partner = partner
        self.s3 = account.s3
        self.iam, self.sqs, self.kms = map(account.client, ("iam", "sqs", "kms"))
        self.bucket = f"data-{account.id}"
        self.role_arn = f"arn:aws:iam::{account.id}:role/role"
        self.credentials = {"anonymous": None, "partner": keys_of(partner)}

        self.s3.create_bucket(Bucket=self.bucket, ObjectOwnership="BucketOwnerPreferred")
        self.block_public_access(False)
        for key in OBJECTS:
            self.s3.put_object(Bucket=self.bucket, Key=key, Body=b"x")
        self.key = self.kms.create_key()["KeyMetadata"]["Arn"]
        for slot in [*USERS, *GROUPS, *POLICIES, "role", "queue"]:
            self.create(slot, slot)

        self.put_inline("user0", "session", [allow("sts:*")])
        sts = client(account, self.credentials["user0 with key user0"], "sts")
        self.credentials["session"] = wait("the session", lambda: assume(sts, self.role_arn))
        self.put_inline("user0", "session", [])

    def apply(self, change, label):
        """Returns whether the change was accepted. A new access key is remembered under the label."""
        self.label = label
        method, *arguments = change
        return attempt(lambda: getattr(self, method)(*arguments) or True)

    def find(self, slot):
        """The user or group, which may have been renamed. Of two, it is the one with the original name."""
        kind = kind_of(slot)
        listed = getattr(self.iam, f"list_{kind}s")()[f"{kind.title()}s"]
        return next(one for one in listed if one[f"{kind.title()}Name"].startswith(slot))

    def name(self, slot):
        parameter = f"{kind_of(slot).title()}Name"
        return {parameter: slot if slot == "role" else self.find(slot)[parameter]}

    def policy_arn(self, slot):
        return f"arn:aws:iam::{self.account.id}:policy/{slot}"

    def document(self, statements):
        words = {
            "account": self.account.id,
            "partner": self.partner.id,
            "bucket_arn": f"arn:aws:s3:::{self.bucket}",
            "queue_arn": f"arn:aws:sqs:{NEAR}:{self.account.id}:queue",
        }
        return re.sub(r"@(\w+)", lambda word: words.get(word[1]) or self.find(word[1][:5])["Arn"], policy(*statements))

    def create(self, slot, label):
        kind = kind_of(slot)
        if kind == "user":
            self.iam.create_user(UserName=slot)
            self.credentials[f"{slot} with key {label}"] = self.iam.create_access_key(UserName=slot)["AccessKey"]
        elif kind == "group":
            self.iam.create_group(GroupName=slot)
        elif kind == "policy":
            self.iam.create_policy(PolicyName=slot, PolicyDocument=policy(allow("s3:ListBucket")))
        elif kind == "role":
            trust = {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": "@account"}}
            self.iam.create_role(RoleName=slot, AssumeRolePolicyDocument=self.document([trust]))
        else:
            self.queue = self.sqs.create_queue(QueueName=slot)["QueueUrl"]

    def create_again(self, slot):
        if slot == "queue":
            self.sqs.delete_queue(QueueUrl=self.queue)
        elif slot in POLICIES:
            for holder in [*USERS, *GROUPS, "role"]:
                attempt(lambda holder=holder: self.set_attached(holder, slot, False))
            self.delete_other_versions(slot)
            self.iam.delete_policy(PolicyArn=self.policy_arn(slot))
        else:
            self.delete_identity(slot)
        self.create(slot, self.label)

    def delete_identity(self, slot):
        kind = kind_of(slot)
        name = self.name(slot)
        for inline in getattr(self.iam, f"list_{kind}_policies")(**name)["PolicyNames"]:
            self.put_inline(slot, inline, [])
        for attached in getattr(self.iam, f"list_attached_{kind}_policies")(**name)["AttachedPolicies"]:
            self.set_attached(slot, attached["PolicyName"], False)

        if kind == "user":
            self.delete_access_keys(slot)
            for group in self.iam.list_groups_for_user(**name)["Groups"]:
                self.iam.remove_user_from_group(GroupName=group["GroupName"], **name)
        elif kind == "group":
            for user in self.iam.get_group(**name)["Users"]:
                self.iam.remove_user_from_group(UserName=user["UserName"], **name)
        getattr(self.iam, f"delete_{kind}")(**name)

    def put_inline(self, slot, name, statements):
        verb, more = ("put", {"PolicyDocument": self.document(statements)}) if statements else ("delete", {})
        getattr(self.iam, f"{verb}_{kind_of(slot)}_policy")(PolicyName=name, **self.name(slot), **more)

    def put_managed(self, slot, statements):
        document = self.document(statements or [NOTHING])
        self.iam.create_policy_version(PolicyArn=self.policy_arn(slot), PolicyDocument=document, SetAsDefault=True)
        self.delete_other_versions(slot)

    def delete_other_versions(self, slot):
        for version in self.iam.list_policy_versions(PolicyArn=self.policy_arn(slot))["Versions"]:
            if not version["IsDefaultVersion"]:
                self.iam.delete_policy_version(PolicyArn=self.policy_arn(slot), VersionId=version["VersionId"])

    def put_bucket_policy(self, statements):
        if statements:
            self.s3.put_bucket_policy(Bucket=self.bucket, Policy=self.document(statements))
        else:
            self.s3.delete_bucket_policy(Bucket=self.bucket)

    def put_queue_policy(self, statements):
        self.sqs.set_queue_attributes(QueueUrl=self.queue, Attributes={"Policy": self.document(statements) if statements else ""})

    def put_key_policy(self, statements):
        administration = allow(["kms:*Policy", "kms:*Resource", "kms:*Alias", "kms:*ableKey"], Principal={"AWS": "@account"})
        self.kms.put_key_policy(KeyId=self.key, PolicyName="default", Policy=self.document([administration, *statements]))

    def put_trust_policy(self, statements):
        service = {"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"Service": "s3.amazonaws.com"}}
        self.iam.update_assume_role_policy(RoleName="role", PolicyDocument=self.document(statements or [service]))

    def set_attached(self, slot, managed, is_attached):
        verb = "attach" if is_attached else "detach"
        getattr(self.iam, f"{verb}_{kind_of(slot)}_policy")(PolicyArn=self.policy_arn(managed), **self.name(slot))

    def set_member(self, user, group, is_member):
        call = self.iam.add_user_to_group if is_member else self.iam.remove_user_from_group
        call(**self.name(user), **self.name(group))

    def set_tag(self, slot, value):
        if slot in OBJECTS and value:
            self.s3.put_object_tagging(Bucket=self.bucket, Key=slot, Tagging={"TagSet": tags(team=value)})
        elif slot in OBJECTS:
            self.s3.delete_object_tagging(Bucket=self.bucket, Key=slot)
        elif slot == "bucket" and value:
            self.s3.put_bucket_tagging(Bucket=self.bucket, Tagging={"TagSet": tags(team=value)})
        elif slot == "bucket":
            self.s3.delete_bucket_tagging(Bucket=self.bucket)
        elif slot == "queue" and value:
            self.sqs.tag_queue(QueueUrl=self.queue, Tags={"team": value})
        elif slot == "queue":
            self.sqs.untag_queue(QueueUrl=self.queue, TagKeys=["team"])
        elif slot == "key" and value:
            self.kms.tag_resource(KeyId=self.key, Tags=[{"TagKey": "team", "TagValue": value}])
        elif slot == "key":
            self.kms.untag_resource(KeyId=self.key, TagKeys=["team"])
        elif value:
            getattr(self.iam, f"tag_{kind_of(slot)}")(Tags=tags(team=value), **self.name(slot))
        else:
            getattr(self.iam, f"untag_{kind_of(slot)}")(TagKeys=["team"], **self.name(slot))

    def copy_with_tag(self, key, value):
        target = {"Bucket": self.bucket, "Key": key}
        tagging = {"Tagging": f"team={value}"} if value else {}
        self.s3.copy_object(CopySource=target, **target, MetadataDirective="REPLACE", TaggingDirective="REPLACE", **tagging)

    def set_acl(self, key, acl):
        if key:
            self.s3.put_object_acl(Bucket=self.bucket, Key=key, ACL=acl)
        else:
            self.s3.put_bucket_acl(Bucket=self.bucket, ACL=acl)

    def block_public_access(self, is_blocked):
        block = {"IgnorePublicAcls": is_blocked, "RestrictPublicBuckets": is_blocked}
        self.s3.put_public_access_block(Bucket=self.bucket, PublicAccessBlockConfiguration=block)

    def access_keys(self, user):
        name = self.name(user)
        return [name | {"AccessKeyId": key["AccessKeyId"]} for key in self.iam.list_access_keys(**name)["AccessKeyMetadata"]]

    def set_key_active(self, user, is_active):
        """Changes the user's first key, which is the only one that every cell knows."""
        key = self.credentials[f"{user} with key {user}"]["AccessKeyId"]
        self.iam.update_access_key(AccessKeyId=key, Status="Active" if is_active else "Inactive", **self.name(user))

    def delete_access_keys(self, user):
        for key in self.access_keys(user):
            self.iam.delete_access_key(**key)

    def replace_access_key(self, user):
        key = self.credentials[f"{user} with key {user}"]["AccessKeyId"]
        self.iam.delete_access_key(AccessKeyId=key, **self.name(user))
        self.credentials[f"{user} with key {self.label}"] = self.iam.create_access_key(**self.name(user))["AccessKey"]

    def set_kms_key_enabled(self, is_enabled):
        (self.kms.enable_key if is_enabled else self.kms.disable_key)(KeyId=self.key)

    def set_alias(self, exists):
        if exists:
            self.kms.create_alias(AliasName="alias/open", TargetKeyId=self.key)
        else:
            self.kms.delete_alias(AliasName="alias/open")

    def rename(self, slot, has_suffix):
        new = {f"New{kind_of(slot).title()}Name": f"{slot}-renamed" if has_suffix else slot}
        getattr(self.iam, f"update_{kind_of(slot)}")(**self.name(slot), **new)

    def set_path(self, user, path):
        self.iam.update_user(NewPath=path, **self.name(user))

    def allowed(self):
        """The pairs of credentials and requests that succeed."""
        queue = {"QueueUrl": self.queue}
        requests = {f"read {key}": s3_request(f"/{self.bucket}/{key}") for key in OBJECTS} | {
            "list": s3_request(f"/{self.bucket}?list-type=2"),
            "queue attributes": json_request("sqs", "AmazonSQS.GetQueueAttributes", queue),
            "queue tags": json_request("sqs", "AmazonSQS.ListQueueTags", queue),
            "describe key": json_request("kms", "TrentService.DescribeKey", {"KeyId": self.key}),
            "key tags": json_request("kms", "TrentService.ListResourceTags", {"KeyId": self.key}),
            "get role": query_request("iam", Action="GetRole", RoleName="role"),
            "assume": query_request("sts", Action="AssumeRole", RoleArn=self.role_arn, RoleSessionName="job"),
        }

        with closing(HTTPConnection(self.account.fleet.s3_address)) as connection:
            pairs = itertools.product(self.credentials, requests)
            return {(who, what) for who, what in pairs if succeeds(connection, self.credentials[who], *requests[what])}


def s3_request(path):
    return "s3", {"method": "GET", "url": path}


def json_request(service, target, parameters):
    headers = {"X-Amz-Target": target, "Content-Type": f"application/x-amz-json-1.{int(service == 'kms')}"}
    return service, {"method": "POST", "url": "/", "headers": headers, "data": json.dumps(parameters)}


def query_request(service, **parameters):
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    return service, {"method": "POST", "url": "/", "headers": headers, "data": urlencode(parameters)}


def succeeds(connection, keys, service, fields):
    """A boto3 client for each key and service would take most of the test's time."""
    request = AWSRequest(**fields | {"url": f"http://{connection.host}:{connection.port}{fields['url']}"})
    if keys:
        signer = S3SigV4Auth if service == "s3" else SigV4Auth
        signer(credentials(keys), service, NEAR).add_auth(request)

    connection.request(request.method, fields["url"], fields.get("data"), dict(request.headers))
    response = connection.getresponse()
    body = response.read()
    assert response.status < 500, body
    return response.status == 200
