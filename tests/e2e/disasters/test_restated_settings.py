"""After a failover, a request sets what the new cell already has, and so overrides an unsent change."""

import json

import pytest
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell, read
from support.identities import create_user
from support.policies import allow, deny, policy
from support.sessions import anonymous, assume
from support.unsent import fail_over_unnoticed, force_failback

pytestmark = [pytest.mark.release, one_cell]


def override(fleet, account, change, unsent, restated):
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: change(unsent))
    change(restated)
    force_failback(fleet, account)


def test_restated_policy_version_and_path_hold(fleet, account):
    iam = account.client("iam")
    arn = iam.create_policy(PolicyName="own", PolicyDocument=policy(allow("sqs:*")))["Policy"]["Arn"]
    iam.create_policy_version(PolicyArn=arn, PolicyDocument=policy(allow()))
    user = create_user(account, "app", policy_arn=arn)

    def promote(is_admin):
        iam.set_default_policy_version(PolicyArn=arn, VersionId="v2" if is_admin else "v1")
        iam.update_user(UserName="app", NewPath="/admin/" if is_admin else "/")

    override(fleet, account, promote, True, False)

    assert iam.get_user(UserName="app")["User"]["Path"] == "/"
    assert [outcome(user.s3.list_buckets), outcome(user.client("sqs").list_queues)] == [DENIED, OK]


def test_restated_absence_of_a_dead_letter_queue_holds(fleet, account):
    sqs = account.client("sqs")
    url, _ = (sqs.create_queue(QueueName=name)["QueueUrl"] for name in ("jobs", "dead"))
    redrive = json.dumps({"deadLetterTargetArn": f"arn:aws:sqs:us-east-1:{account.id}:dead", "maxReceiveCount": 1})

    override(fleet, account, lambda text: sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedrivePolicy": text}), redrive, "")

    assert "RedrivePolicy" not in sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]


def test_deleting_an_alias_overrides_its_unsent_move(fleet, account):
    kms = account.client("kms")
    first, second = (kms.create_key()["KeyMetadata"]["KeyId"] for _ in range(2))
    kms.create_alias(AliasName="alias/open", TargetKeyId=first)
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: kms.update_alias(AliasName="alias/open", TargetKeyId=second))
    kms.delete_alias(AliasName="alias/open")

    force_failback(fleet, account)

    assert "alias/open" not in [alias["AliasName"] for alias in kms.list_aliases()["Aliases"]]


def test_restated_legal_hold_and_default_key_are_reviewed(fleet, account):
    s3 = account.s3
    key = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": account.client("kms").create_key()["KeyMetadata"]["Arn"]}
    account.bucket("encrypted")
    account.bucket("locked", lock=True)
    version = s3.put_object(Bucket="locked", Key="k")["VersionId"]

    def protect(is_on):
        s3.put_object_legal_hold(Bucket="locked", Key="k", LegalHold={"Status": "ON" if is_on else "OFF"})
        rule = {"ApplyServerSideEncryptionByDefault": key if is_on else {"SSEAlgorithm": "AES256"}}
        s3.put_bucket_encryption(Bucket="encrypted", ServerSideEncryptionConfiguration={"Rules": [rule]})

    protect(True)
    override(fleet, account, protect, False, True)

    assert outcome(s3.delete_object, Bucket="locked", Key="k", VersionId=version) == DENIED
    assert "bucket encrypted" in fleet.json("account", "timers", account.id)[0]["outdated_protection"]


def test_new_acl_and_private_copy_override_unsent_public_acls(fleet, account):
    s3 = account.s3
    partner = fleet.account("partner").s3.list_buckets()["Owner"]["ID"]
    buckets = ["granted", "copied"]
    for name in buckets:
        s3.create_bucket(Bucket=name, ObjectOwnership="BucketOwnerPreferred")
        s3.delete_public_access_block(Bucket=name)
        s3.put_object(Bucket=name, Key="k", Body=b"x")
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: [s3.put_object_acl(Bucket=name, Key="k", ACL="public-read") for name in buckets])
    s3.put_object_acl(Bucket="granted", Key="k", GrantRead=f"id={partner}")
    s3.copy_object(Bucket="copied", Key="k", CopySource="copied/k", ACL="private", MetadataDirective="REPLACE")

    force_failback(fleet, account)

    assert [read(anonymous(fleet), name, "k") for name in buckets] == [DENIED, DENIED]


def test_restated_denial_of_a_queue_holds(fleet, account):
    sqs = account.client("sqs")
    user = create_user(account, "app", policy(allow()))
    denial = policy(deny("sqs:ReceiveMessage", Principal="*"))
    url = sqs.create_queue(QueueName="jobs", Attributes={"Policy": denial})["QueueUrl"]

    override(fleet, account, lambda text: sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": text}), "", denial)

    assert outcome(user.client("sqs").receive_message, QueueUrl=url) == DENIED


def test_new_role_overrides_an_unsent_one_with_its_name(fleet, account):
    iam = account.client("iam")
    users = [create_user(account, name, policy(allow("sts:*"))) for name in ("app", "other")]
    arn = f"arn:aws:iam::{account.id}:role/job"

    def create(is_wide):
        principal = account.id if is_wide else f"arn:aws:iam::{account.id}:user/app"
        trust = policy({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": principal}})
        iam.create_role(RoleName="job", AssumeRolePolicyDocument=trust, MaxSessionDuration=7200 if is_wide else 3600)

    override(fleet, account, create, True, False)

    assert [outcome(assume, sts=user.client("sts"), arn=arn) for user in users] == [OK, DENIED]
    assert iam.get_role(RoleName="job")["Role"]["MaxSessionDuration"] == 3600


def test_copy_without_tags_overrides_an_unsent_tag(fleet, account):
    target = {"Bucket": "data", "Key": "k"}
    user = create_user(account, "app", policy(allow(Condition={"StringEquals": {"s3:ExistingObjectTag/class": "open"}})))
    account.bucket("data")
    account.s3.put_object(**target, Body=b"x")

    def copy(tagging):
        account.s3.copy_object(**target, CopySource=target, MetadataDirective="REPLACE", TaggingDirective="REPLACE", **tagging)

    override(fleet, account, copy, {"Tagging": "class=open"}, {})

    assert read(user.s3, "data", "k") == DENIED
