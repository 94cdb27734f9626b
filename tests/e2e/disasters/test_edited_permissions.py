"""Permissions were narrowed or withdrawn before a recovery."""


import pytest
from support.disasters import health, lose
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell, read, wait
from support.identities import create_user
from support.policies import allow, deny, policy
from support.unsent import (
    bring_back_first_cell,
    fail_over_unnoticed,
)

BODY = b"secret"
OBJECT = {"Bucket": "data", "Key": "k"}


def said(fleet, account):
    outputs = [fleet.run("account", verb, account.id, check=False).output for verb in ("timers", "unsent")]
    return "\n".join([*outputs, health(fleet)])


@pytest.mark.release
@one_cell
def test_key_policy_that_was_narrowed_to_a_user_still_serves_it_after_a_cell_recovery(fleet, account):
    kms = account.client("kms")
    users = [create_user(account, name, policy(allow())) for name in ("app", "other")]
    key = kms.create_key()["KeyMetadata"]["Arn"]
    account.bucket("data")
    account.s3.put_object(**OBJECT, Body=BODY, ServerSideEncryption="aws:kms", SSEKMSKeyId=key)

    def reads():
        return [read(user.s3, "data", "k") for user in users]

    def narrow():
        only = allow("kms:*", Principal={"AWS": f"arn:aws:iam::{account.id}:user/app"})
        kms.put_key_policy(KeyId=key, PolicyName="default", Policy=policy(only))
        wait("the policy", lambda: reads() == [BODY, DENIED])

    assert reads() == [BODY, BODY]
    lose(fleet, account, narrow)
    assert reads() == [BODY, DENIED], said(fleet, account)


@pytest.mark.release
@one_cell
def test_attached_denial_follows_its_next_version_after_a_rewind(fleet, account):
    iam = account.client("iam")
    account.bucket("data")
    account.s3.put_object(**OBJECT, Body=BODY)
    user = create_user(account, "app", policy(allow()))
    arn = iam.create_policy(PolicyName="guard", PolicyDocument=policy(deny("sqs:*")))["Policy"]["Arn"]
    assert read(user.s3, "data", "k") == BODY
    lose(fleet, account, lambda: iam.attach_user_policy(UserName="app", PolicyArn=arn), "rewind")
    assert outcome(user.client("sqs").list_queues) != OK
    iam.create_policy_version(PolicyArn=arn, PolicyDocument=policy(deny(["sqs:*", "s3:*"])), SetAsDefault=True)
    wait("the denial", lambda: read(user.s3, "data", "k") == DENIED)


@pytest.mark.release
@one_cell
def test_noncurrent_version_that_a_revoked_key_deleted_after_a_failover_is_saved(fleet, account):
    account.bucket("data", versions=True)
    version = account.s3.put_object(**OBJECT, Body=BODY)["VersionId"]
    account.s3.put_object(**OBJECT, Body=b"later")
    user, iam = create_user(account, "app", policy(allow())), account.client("iam")
    key = {"UserName": "app", "AccessKeyId": user.key["access_key_id"]}
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: iam.delete_access_key(**key))
    assert read(account.s3, "data", "k", VersionId=version) == BODY
    user.s3.delete_object(**OBJECT, VersionId=version)
    bring_back_first_cell(fleet)
    report = said(fleet, account)
    fleet.run("account", "unsent", account.id, "--merge", check=False)
    assert read(account.s3, "data", "k", VersionId=version) == BODY, report


@pytest.mark.release
@one_cell
def test_managed_policy_that_was_replaced_keeps_the_common_access(fleet, account):
    iam, user = account.client("iam"), create_user(account, "app")

    def attach(actions):
        arn = iam.create_policy(PolicyName="app", PolicyDocument=policy(allow(actions)))["Policy"]["Arn"]
        iam.attach_user_policy(UserName="app", PolicyArn=arn)
        return arn

    def replace():
        iam.detach_user_policy(UserName="app", PolicyArn=arn)
        iam.delete_policy(PolicyArn=arn)
        attach(["s3:*", "sns:*"])

    arn = attach(["s3:*", "sqs:*"])
    lose(fleet, account, replace)
    assert outcome(user.s3.list_buckets) == OK
    assert outcome(user.client("sqs").list_queues) != OK


@pytest.mark.release
@one_cell
def test_bucket_policy_stays_valid_when_its_objects_were_withdrawn(fleet, account):
    user = create_user(account, "app")
    account.bucket("data")
    account.s3.put_object(**OBJECT, Body=BODY)

    def grant(actions, *paths):
        principal = {"AWS": f"arn:aws:iam::{account.id}:user/app"}
        statement = allow(actions, [f"arn:aws:s3:::{path}" for path in paths], Principal=principal)
        account.s3.put_bucket_policy(Bucket="data", Policy=policy(statement))

    grant(["s3:ListBucket", "s3:GetObject"], "data", "data/*")
    lose(fleet, account, lambda: grant("s3:*", "data"), "rewind")

    assert outcome(user.s3.list_objects_v2, Bucket="data") == OK
    assert read(user.s3, "data", "k") == DENIED
