"""A user has lost the right to change a policy or another user."""

import pytest
from support.disasters import lose
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell
from support.identities import create_user
from support.policies import allow, deny_if, policy, tags

pytestmark = [pytest.mark.release, one_cell]
TAGGED = {"StringEquals": {"aws:ResourceTag/team": "red"}}


def create_policy(iam, **more):
    return iam.create_policy(PolicyName="queues", PolicyDocument=policy(allow("sqs:*")), **more)["Policy"]["Arn"]


def test_policy_does_not_get_its_tag_back(fleet, account):
    iam = account.client("iam")
    arn = create_policy(iam, Tags=tags(team="red"))
    delegate = create_user(account, "delegate", policy(allow("iam:*", Condition=TAGGED))).client("iam")

    lose(fleet, account, lambda: iam.untag_policy(PolicyArn=arn, TagKeys=["team"]), "rewind")

    assert outcome(delegate.get_policy, PolicyArn=arn) == DENIED


def test_policy_that_was_created_again_keeps_its_new_path(fleet, account):
    iam = account.client("iam")
    arn = create_policy(iam, Path="/dev/")
    delegate = create_user(account, "delegate", policy(allow("iam:*", arn))).client("iam")

    lose(fleet, account, lambda: (iam.delete_policy(PolicyArn=arn), create_policy(iam, Path="/admin/")))

    assert outcome(delegate.get_policy, PolicyArn=arn) != OK


def test_user_keeps_the_tag_that_protects_it(fleet, account):
    iam = account.client("iam")
    iam.create_user(UserName="manager")
    delegate = create_user(account, "delegate", policy(allow("iam:*"), deny_if("iam:*", TAGGED))).client("iam")

    lose(fleet, account, lambda: iam.tag_user(UserName="manager", Tags=tags(team="red")), "rewind")

    assert outcome(delegate.create_access_key, UserName="manager") == DENIED


@pytest.mark.parametrize("action", ["iam:*", "*"])
def test_managing_a_user_requires_permission_for_its_lost_name(fleet, account, action):
    iam = account.client("iam")
    iam.create_user(UserName="dev-app")
    delegate = create_user(account, "delegate", policy(allow(action, f"arn:aws:iam::{account.id}:user/dev-*"))).client("iam")

    lose(fleet, account, lambda: iam.update_user(UserName="dev-app", NewUserName="ops-app"), "rewind")

    assert outcome(delegate.create_access_key, UserName="dev-app") == DENIED
