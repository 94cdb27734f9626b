"""Settings that two cells have changed, and revocations that no stored policy shows."""

import json

import pytest
from support.disasters import (
    lose,
)
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell, read, wait
from support.identities import create_user
from support.policies import allow, deny, policy, tags
from support.sessions import assume, client, role, tenant
from support.unsent import bring_back_first_cell, fail_over_unnoticed

pytestmark = pytest.mark.release
BODY = b"secret"


@pytest.fixture
def owner(fleet):
    account = tenant(fleet, "data")
    account.s3.put_object(Bucket="data", Key="k", Body=BODY)
    return account


def expect(s3, result):
    wait(f"the result {result}", lambda: read(s3, "data", "k") == result)


def diverge(fleet, account, unsent, later):
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, unsent)
    later()
    bring_back_first_cell(fleet)


@one_cell
def test_unsent_loosening_does_not_replace_settings_that_were_put_after_the_failover(fleet, owner):
    """The tenant puts the values that the new cell already has."""
    kms, sqs = owner.client("kms"), owner.client("sqs")
    owner.bucket("vault", lock=True)
    keys = {level: kms.create_key()["KeyMetadata"]["Arn"] for level in (1, 30)}
    kms.create_alias(AliasName="alias/app", TargetKeyId=keys[30])
    url = sqs.create_queue(QueueName="dead")["QueueUrl"]
    redrive = {1: {"redrivePermission": "allowAll"}, 30: {"redrivePermission": "denyAll"}}
    user = create_user(owner, "app", policy(allow("s3:*"), allow("kms:Decrypt", keys[1])))

    def state():
        owner.s3.put_object(Bucket="data", Key="e", Body=BODY, ServerSideEncryption="aws:kms", SSEKMSKeyId="alias/app")
        lock = owner.s3.get_object_lock_configuration(Bucket="vault")["ObjectLockConfiguration"]
        found = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]["RedriveAllowPolicy"]
        return lock["Rule"]["DefaultRetention"]["Days"], json.loads(found), read(user.s3, "data", "e")

    def put(level):
        lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": level}}}
        owner.s3.put_object_lock_configuration(Bucket="vault", ObjectLockConfiguration=lock)
        kms.update_alias(AliasName="alias/app", TargetKeyId=keys[level])
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedriveAllowPolicy": json.dumps(redrive[level])})
        wait("the settings", lambda: state() == (level, redrive[level], BODY if level == 1 else DENIED))

    put(30)
    diverge(fleet, owner, lambda: put(1), lambda: put(30))
    assert state() == (30, redrive[30], DENIED)


@one_cell
def test_unsent_tag_grants_nothing_after_it_was_removed_again(fleet, owner):
    """The tenant withdraws a tag after the failover, although the new cell has never had it."""
    sqs = owner.client("sqs")
    url = sqs.create_queue(QueueName="jobs")["QueueUrl"]
    grant = allow("sqs:*", Condition={"StringEquals": {"aws:ResourceTag/class": "open"}})
    receive = create_user(owner, "app", policy(grant)).client("sqs").receive_message

    def unsent():
        sqs.tag_queue(QueueUrl=url, Tags={"class": "open"})
        wait("the grant", lambda: receive(QueueUrl=url))

    def later():
        sqs.untag_queue(QueueUrl=url, TagKeys=["class"])
        assert outcome(receive, QueueUrl=url) != OK

    diverge(fleet, owner, unsent, later)
    assert outcome(receive, QueueUrl=url) != OK


@one_cell
def test_tags_that_only_a_session_policy_tests_survive_a_cell_recovery(fleet, owner):
    sqs, arn = owner.client("sqs"), role(owner)
    url = sqs.create_queue(QueueName="jobs")["QueueUrl"]
    sts = create_user(owner, "broker", policy(allow("sts:*"))).client("sts")
    scope = policy(
        allow("s3:GetObject", Condition={"StringEquals": {"s3:ExistingObjectTag/class": "open"}}),
        allow("sqs:*", Condition={"StringEquals": {"aws:ResourceTag/class": "open"}}),
    )
    keys = assume(sts, arn, Policy=scope)

    def access():
        found = outcome(client(owner, keys, "sqs").receive_message, QueueUrl=url)
        return {"object": read(client(owner, keys), "data", "k") == BODY, "queue": found == OK}

    def classify(value):
        owner.s3.put_object_tagging(Bucket="data", Key="k", Tagging={"TagSet": tags(**{"class": value})})
        sqs.tag_queue(QueueUrl=url, Tags={"class": value})
        wait("the tags", lambda: set(access().values()) == {value == "open"})

    classify("open")
    lose(fleet, owner, lambda: classify("secret"), "cell")
    assert access() == {"object": False, "queue": False}


def test_alias_that_only_a_session_policy_denies_survives_a_restore(fleet, owner):
    kms = owner.client("kms")
    key = kms.create_key()["KeyMetadata"]["Arn"]
    owner.s3.put_object(Bucket="data", Key="k", Body=BODY, ServerSideEncryption="aws:kms", SSEKMSKeyId=key)
    sts = create_user(owner, "broker", policy(allow("sts:*"))).client("sts")
    denial = deny("kms:Decrypt", Condition={"ForAnyValue:StringEquals": {"kms:ResourceAliases": "alias/secret"}})
    session = client(owner, assume(sts, role(owner), Policy=policy(allow(), denial)))
    expect(session, BODY)

    def change():
        kms.create_alias(AliasName="alias/secret", TargetKeyId=key)
        expect(session, DENIED)

    lose(fleet, owner, change, "restore")
    assert read(session, "data", "k") != BODY


@one_cell
def test_role_tag_that_only_a_session_policy_denies_survives_a_rewind(fleet, owner):
    arn = role(owner)
    sts = create_user(owner, "broker", policy(allow("sts:*"))).client("sts")
    scope = policy(allow(), deny("s3:*", Condition={"StringEquals": {"aws:PrincipalTag/frozen": "yes"}}))
    session = client(owner, assume(sts, arn, Policy=scope))
    expect(session, BODY)

    def change():
        owner.iam.tag_role(RoleName=arn.split("/")[1], Tags=tags(frozen="yes"))
        expect(session, DENIED)

    lose(fleet, owner, change, "rewind")
    assert read(session, "data", "k") != BODY
