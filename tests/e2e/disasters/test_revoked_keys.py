"""A key is used or deleted again after a failover has left its revocation behind."""


import pytest
from support.disasters import health
from support.errors import DENIED
from support.fleet import one_cell, read, wait
from support.identities import create_user
from support.policies import allow, deny, policy
from support.unsent import bring_back_first_cell, fail_over_unnoticed

BODY = b"secret"
OBJECT = {"Bucket": "data", "Key": "k"}


def said(fleet, account):
    outputs = [fleet.run("account", verb, account.id, check=False).output for verb in ("timers", "unsent")]
    return "\n".join([*outputs, health(fleet)])


@pytest.fixture
def iam(account):
    return account.client("iam")


@pytest.fixture
def user(account):
    account.bucket("data")
    account.s3.put_object(**OBJECT, Body=BODY)
    user = create_user(account, "app", policy(allow()))
    wait("the access", lambda: get(user) == BODY)
    return user


def get(user):
    return read(user.s3, "data", "k")


def key_of(user):
    return {"UserName": "app", "AccessKeyId": user.key["access_key_id"]}


@pytest.mark.release
@one_cell
def test_deletions_that_a_revoked_key_scheduled_after_a_failover_are_paused(fleet, account, iam, user):
    key = account.client("kms").create_key()["KeyMetadata"]["KeyId"]
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: iam.delete_access_key(**key_of(user)))
    rule = {"ID": "wipe", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
    user.s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": [rule]})
    user.client("kms").schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
    bring_back_first_cell(fleet)
    wait("the revocation", lambda: get(user) != BODY)
    assert get(account) == BODY
    [timers] = fleet.json("account", "timers", account.id)
    report = said(fleet, account)
    assert timers["paused_rules"], report
    assert (get(account), timers.get("paused_key_deletions")) == (BODY, [f"KMS key {key}"]), report


@pytest.mark.release
@one_cell
@pytest.mark.parametrize("deleter", ["itself", "owner"])
def test_revoked_key_is_reported_even_if_it_was_deleted_again(fleet, account, iam, user, deleter):
    closed = deny("s3:GetObject", "arn:aws:s3:::data/*", Principal="*")
    account.s3.put_bucket_policy(Bucket="data", Policy=policy(closed))
    wait("the denial", lambda: get(user) == DENIED)
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: iam.delete_access_key(**key_of(user)))
    user.s3.delete_bucket_policy(Bucket="data")
    (user if deleter == "itself" else account).client("iam").delete_access_key(**key_of(user))
    bring_back_first_cell(fleet)
    wait("the report", lambda: user.key["access_key_id"] in fleet.run("account", "timers", account.id).output)


@pytest.mark.release
@one_cell
def test_unsent_revocation_does_not_make_a_merge_publish_an_object_that_was_taken_down(fleet, account, iam, user):
    guest = create_user(account, "guest", policy(allow("s3:GetObject")))
    fleet.standby(account)

    def change():
        iam.delete_access_key(**key_of(user))
        account.s3.put_object(Bucket="data", Key="late", Body=BODY)

    fail_over_unnoticed(fleet, account, change)
    assert get(guest) == BODY
    account.s3.delete_object(**OBJECT)
    bring_back_first_cell(fleet)
    report = said(fleet, account)
    assert "do not account for 1 version" in report
    assert "Left out 1 saved version" in fleet.run("account", "unsent", account.id, "--merge", "--only-unsent").output
    assert read(account.s3, "data", "late") == BODY
    assert get(guest) != BODY, report


@pytest.mark.release
@one_cell
def test_key_and_replication_that_a_revoked_key_may_have_created_await_a_review(fleet, account, iam, user):
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: iam.delete_access_key(**key_of(user)))
    new = user.client("iam").create_access_key(UserName="app")["AccessKey"]["AccessKeyId"]
    for name in ("source", "copy"):
        account.bucket(name, versions=True)
    account.replicate("source", "copy")

    bring_back_first_cell(fleet)

    wait("the revocation", lambda: get(user) != BODY)
    report = said(fleet, account)
    assert new in report
    assert "replication of bucket source" in report


@pytest.mark.release
@one_cell
def test_key_is_reported_if_a_revocation_in_its_group_was_repeated(fleet, account, iam, user):
    grant = {"GroupName": "staff", "PolicyName": "all"}
    iam.create_group(GroupName="staff")
    iam.put_group_policy(**grant, PolicyDocument=policy(allow()))
    iam.add_user_to_group(GroupName="staff", UserName="app")
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: iam.delete_group_policy(**grant))
    iam.delete_group_policy(**grant)

    bring_back_first_cell(fleet)

    wait("the report", lambda: user.key["access_key_id"] in fleet.run("account", "timers", account.id).output)
