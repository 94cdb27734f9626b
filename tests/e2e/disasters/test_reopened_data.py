"""A recovery combines changes that each kept data closed."""

import pytest
from support.disasters import back_up, fetch_restrictions, health, lose, write_off
from support.errors import DENIED
from support.fleet import one_cell, read, wait
from support.identities import create_user
from support.policies import allow, deny, deny_if, policy, tags
from support.unsent import bring_back_first_cell, fail_over_unnoticed

BODY = b"secret"
OBJECT = {"Bucket": "data", "Key": "k"}
CONTRACTOR = {"StringEquals": {"aws:PrincipalTag/kind": "contractor"}}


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
    expect(user, BODY)
    return user


def get(user):
    return read(user.s3, "data", "k")


def expect(user, result):
    wait(f"the result {result}", lambda: get(user) == result)


def managed(iam, name, *statements):
    return iam.create_policy(PolicyName=name, PolicyDocument=policy(*statements))["Policy"]["Arn"]


def set_rules(iam, name, *statements):
    iam.put_group_policy(GroupName=name, PolicyName="rules", PolicyDocument=policy(*statements))


def group(iam, name, *statements):
    iam.create_group(GroupName=name)
    if statements:
        set_rules(iam, name, *statements)
    return {"GroupName": name, "UserName": "app"}


def diverge(fleet, account, unsent, later):
    """Returns once the revocations of the old cell apply, as the deletion of a spare key shows."""
    spare = create_user(account, "spare")

    def change():
        unsent()
        account.client("iam").delete_access_key(UserName="spare", AccessKeyId=spare.key["access_key_id"])

    fleet.standby(account)
    fail_over_unnoticed(fleet, account, change)
    later()
    bring_back_first_cell(fleet)
    expect(spare, "InvalidAccessKeyId")


def close_to_contractors(account, user):
    closed = deny_if("s3:GetObject", CONTRACTOR, "arn:aws:s3:::data/*", Principal="*")
    account.s3.put_bucket_policy(Bucket="data", Policy=policy(closed))
    expect(user, DENIED)


@pytest.mark.release
@one_cell
@pytest.mark.parametrize("way", ["rewind", "cell"])
def test_recovery_keeps_a_contractor_out_whose_tag_was_removed_after_the_bucket(fleet, account, iam, user, way):
    iam.tag_user(UserName="app", Tags=tags(kind="contractor"))
    close_to_contractors(account, user)

    def tear_down():
        account.s3.delete_object(**OBJECT)
        account.s3.delete_bucket(Bucket="data")
        iam.untag_user(UserName="app", TagKeys=["kind"])

    lose(fleet, account, tear_down, way)
    expect(account, BODY)
    wait("the warning", lambda: account.id in health(fleet))
    expect(user, DENIED)


@pytest.mark.release
@one_cell
@pytest.mark.parametrize("kind", ["group", "policy"])
def test_denial_after_a_failover_reaches_an_unsent_newcomer(fleet, account, iam, user, kind):
    team, arn = group(iam, "team", allow("sns:*")), managed(iam, "team", allow("sns:*"))
    stricter = allow("sns:*"), deny("s3:*")

    def join():
        if kind == "group":
            iam.add_user_to_group(**team)
        else:
            iam.attach_user_policy(UserName="app", PolicyArn=arn)

    def tighten():
        set_rules(iam, "team", *stricter)
        iam.create_policy_version(PolicyArn=arn, PolicyDocument=policy(*stricter), SetAsDefault=True)

    diverge(fleet, account, join, tighten)
    expect(account, BODY)
    expect(user, DENIED)


@pytest.mark.release
@one_cell
def test_unsent_rotation_of_a_log_prefix_does_not_replace_a_later_one(fleet, account, user):
    def log_to(prefix):
        status = {"LoggingEnabled": {"TargetBucket": "logs", "TargetPrefix": prefix}}
        account.s3.put_bucket_logging(Bucket="data", BucketLoggingStatus=status)

    account.bucket("logs")
    log_to("private/")
    diverge(fleet, account, lambda: log_to("shared/"), lambda: log_to("private/"))

    def prefix():
        return account.s3.get_bucket_logging(Bucket="data").get("LoggingEnabled", {}).get("TargetPrefix")

    assert prefix() == "private/"


@pytest.mark.release
@one_cell
def test_object_that_is_renamed_while_its_tags_are_paused_stays_denied(fleet, account, iam, user):
    secret = {"StringEquals": {"s3:ExistingObjectTag/class": "secret"}}
    iam.put_user_policy(UserName="app", PolicyName="no", PolicyDocument=policy(deny_if("s3:GetObject", secret)))
    account.bucket("archive")

    def classify():
        account.s3.put_object_tagging(**OBJECT, Tagging={"TagSet": tags(**{"class": "secret"})})
        expect(user, DENIED)

    lose(fleet, account, classify)
    assert get(user) == DENIED
    account.s3.copy_object(Bucket="archive", Key="k", CopySource="data/k")
    assert read(user.s3, "archive", "k") == DENIED, said(fleet, account)


@pytest.mark.release
@one_cell
def test_key_that_was_enabled_while_a_revocation_was_missing_is_listed(fleet, account, iam, user):
    key = {"UserName": "app", "AccessKeyId": user.key["access_key_id"]}
    iam.update_access_key(**key, Status="Inactive")

    diverge(fleet, account, lambda: None, lambda: iam.update_access_key(**key, Status="Active"))

    assert key["AccessKeyId"] in fleet.run("account", "timers", account.id).output


@pytest.mark.release
@one_cell
def test_denial_that_was_repeated_after_its_lost_removal_survives_a_restore(fleet, account, iam, user):
    name = {"UserName": "app", "PolicyName": "closed"}
    back_up(fleet, account)
    fleet.run("backup", "stop", account.id)
    iam.put_user_policy(**name, PolicyDocument=policy(deny("s3:*")))
    diverge(fleet, account, lambda: iam.delete_user_policy(**name), lambda: None)
    fetch_restrictions(fleet, account)
    iam.put_user_policy(**name, PolicyDocument=policy(deny("s3:*")))
    fetch_restrictions(fleet, account)
    fleet.run("account", "standby", "remove", account.id, "c1")
    wait("the removal", lambda: fleet.json("account", "standby") == [])
    write_off(fleet, "c3")

    wait("the restore", lambda: fleet.run("backup", "restore", account.id, "--to", "c1", "--yes"))

    account.assert_holds("data", {"k": BODY})
    assert get(user) == DENIED


@pytest.mark.release
@one_cell
def test_removing_and_restoring_a_statement_does_not_cancel_its_unsent_narrowing(fleet, account, iam, user):
    def grant(*actions):
        [name] = iam.list_user_policies(UserName="app")["PolicyNames"]
        for action in actions:
            iam.put_user_policy(UserName="app", PolicyName=name, PolicyDocument=policy(allow(action)))

    diverge(fleet, account, lambda: grant("s3:List*"), lambda: grant("s3:Get*", "*"))

    assert get(user) == DENIED
    assert user.s3.list_buckets()["Buckets"]
