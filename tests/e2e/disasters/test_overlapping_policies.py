"""A statement is removed while another one covers it."""

import pytest
from support.disasters import lose
from support.errors import DENIED, outcome
from support.fleet import one_cell, wait
from support.identities import create_user
from support.policies import allow, deny, policy
from support.unsent import bring_back_first_cell, fail_over_unnoticed

pytestmark = [pytest.mark.release, one_cell]


def test_both_removals_hold(fleet, account):
    iam = account.client("iam")
    users = {name: create_user(account, name, policy(allow("s3:List*"))) for name in ("early", "late")}
    for name in users:
        iam.put_user_policy(UserName=name, PolicyName="on-call", PolicyDocument=policy(allow("s3:*")))
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: [iam.delete_user_policy(UserName=name, PolicyName="own") for name in users])

    iam.delete_user_policy(UserName="early", PolicyName="on-call")
    bring_back_first_cell(fleet)
    iam.delete_user_policy(UserName="late", PolicyName="on-call")

    assert [iam.list_user_policies(UserName=name)["PolicyNames"] for name in users] == [[], []]
    wait("the revocations", lambda: all(outcome(user.s3.list_buckets) == DENIED for user in users.values()))


def test_unsent_second_denial_outlasts_the_first(fleet, account):
    iam = account.client("iam")
    user = create_user(account, "app", policy(allow()))
    denial = {"UserName": "app", "PolicyDocument": policy(deny("s3:*"))}
    iam.put_user_policy(PolicyName="temporary", **denial)
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: iam.put_user_policy(PolicyName="permanent", **denial))
    bring_back_first_cell(fleet)

    iam.delete_user_policy(UserName="app", PolicyName="temporary")

    assert outcome(user.s3.list_buckets) == DENIED


def test_statement_that_was_widened_twice_and_removed_stays_removed(fleet, account):
    iam = account.client("iam")
    create_user(account, "app", policy(allow("s3:*", "arn:aws:s3:::data/home/${aws:username}/*")))

    def widen_and_remove():
        for bucket in ("data", "*"):
            wider = policy(allow("s3:*", f"arn:aws:s3:::{bucket}/home/*"))
            iam.put_user_policy(UserName="app", PolicyName="own", PolicyDocument=wider)
        iam.delete_user_policy(UserName="app", PolicyName="own")

    lose(fleet, account, widen_and_remove, "rewind")

    assert iam.list_user_policies(UserName="app")["PolicyNames"] == []


def test_temporary_denial_does_not_cancel_an_unsent_one(fleet, account):
    iam = account.client("iam")
    user = create_user(account, "app", policy(allow()))
    denial = {"UserName": "app", "PolicyDocument": policy(deny("s3:*"))}
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: iam.put_user_policy(PolicyName="permanent", **denial))
    iam.put_user_policy(PolicyName="temporary", **denial)
    iam.delete_user_policy(UserName="app", PolicyName="temporary")

    bring_back_first_cell(fleet)

    assert "BulkheadRestrictions" in iam.list_user_policies(UserName="app")["PolicyNames"]
    wait("the denial", lambda: outcome(user.s3.list_buckets) == DENIED)


def test_exclusion_that_got_a_variable_keeps_it(fleet, account):
    def excluding(suffix):
        statement = {"Effect": "Allow", "Action": "s3:*", "NotResource": f"arn:aws:s3:::other/{suffix}"}
        return policy(statement, allow(Condition={"StringNotLike": {"aws:username": f"x{suffix}"}}))

    def edit():
        account.client("iam").put_user_policy(UserName="app", PolicyName="own", PolicyDocument=excluding("${aws:PrincipalTag/team}"))

    account.bucket("data")
    user = create_user(account, "app", excluding("*"))

    lose(fleet, account, edit, "rewind")

    assert outcome(user.s3.list_objects_v2, Bucket="data") == DENIED
