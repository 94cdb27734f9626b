"""Users get and lose denials through managed policies and groups before a recovery."""


import pytest
from support.disasters import health, lose
from support.errors import DENIED, OK, outcome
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


def managed(iam, name, *statements):
    return iam.create_policy(PolicyName=name, PolicyDocument=policy(*statements))["Policy"]["Arn"]


@pytest.mark.release
@one_cell
def test_lifting_a_quarantine_works_after_a_cell_recovery(fleet, account, iam, user):
    guard = {"UserName": "app", "PolicyArn": managed(iam, "guard", deny("*"))}
    lose(fleet, account, lambda: iam.attach_user_policy(**guard))
    assert get(user) == DENIED
    iam.detach_user_policy(**guard)
    wait("the access", lambda: get(user) == BODY)


@pytest.mark.release
@one_cell
def test_unsent_attachment_gets_the_denial_that_its_mixed_policy_gained_after_the_failover(fleet, account, iam, user):
    arn = managed(iam, "guard", allow("sns:ListTopics"), deny("sqs:*"))
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: iam.attach_user_policy(UserName="app", PolicyArn=arn))
    stricter = policy(allow("sns:ListTopics"), deny(["sqs:*", "s3:*"]))
    iam.create_policy_version(PolicyArn=arn, PolicyDocument=stricter, SetAsDefault=True)
    bring_back_first_cell(fleet)
    wait("the first denial", lambda: outcome(user.client("sqs").list_queues) != OK)
    assert get(user) == DENIED, said(fleet, account)


@pytest.mark.release
@one_cell
def test_denial_that_was_relaxed_and_then_attached_spares_its_user_in_a_rewind(fleet, account, iam, user):
    arn = managed(iam, "guard", deny("*"))

    def change():
        iam.create_policy_version(PolicyArn=arn, PolicyDocument=policy(deny("sqs:*")), SetAsDefault=True)
        iam.attach_user_policy(UserName="app", PolicyArn=arn)
        wait("the denial", lambda: outcome(user.client("sqs").list_queues) != OK)
        assert get(user) == BODY

    lose(fleet, account, change, "rewind")
    assert get(user) == BODY, said(fleet, account)


@pytest.mark.release
@one_cell
def test_former_member_does_not_get_a_later_denial_of_its_group(fleet, account, iam, user):
    iam.create_group(GroupName="guests")
    iam.add_user_to_group(GroupName="guests", UserName="app")

    def change():
        iam.remove_user_from_group(GroupName="guests", UserName="app")
        iam.put_group_policy(GroupName="guests", PolicyName="no", PolicyDocument=policy(deny("s3:*")))

    lose(fleet, account, change)
    assert get(user) == BODY


@pytest.mark.release
@one_cell
def test_denial_that_moved_to_a_new_policy_holds_after_a_rewind(fleet, account, iam, user):
    first = {"UserName": "app", "PolicyArn": managed(iam, "first", deny("s3:*"))}
    iam.attach_user_policy(**first)

    def replace():
        iam.attach_user_policy(UserName="app", PolicyArn=managed(iam, "second", deny("s3:*")))
        iam.detach_user_policy(**first)

    lose(fleet, account, replace, "rewind")
    assert get(user) == DENIED


@pytest.mark.release
@one_cell
def test_user_cannot_remove_the_denial_of_its_lost_group(fleet, account, iam, user):
    denials = {"UserName": "app", "PolicyName": "BulkheadRestrictions"}

    def quarantine():
        iam.create_group(GroupName="quarantine")
        iam.put_group_policy(GroupName="quarantine", PolicyName="own", PolicyDocument=policy(deny("s3:*")))
        iam.add_user_to_group(GroupName="quarantine", UserName="app")

    lose(fleet, account, quarantine, "rewind")

    assert outcome(user.client("iam").delete_user_policy, **denials) == DENIED
    assert outcome(user.client("iam").put_user_policy, **denials, PolicyDocument=policy(allow())) == DENIED
    iam.delete_user_policy(**denials)
    wait("the access", user.s3.list_buckets)
