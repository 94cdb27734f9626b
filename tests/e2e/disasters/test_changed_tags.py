"""A later change of a tag opens no data of the state that comes back."""

import pytest
from support.disasters import lose
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell
from support.identities import create_user
from support.policies import allow, deny_if, policy, tags

pytestmark = [pytest.mark.release, one_cell]


def test_denial_by_a_removed_tag_holds_for_any_operator(fleet, account):
    iam = account.client("iam")
    tests = {"StringEqualsIgnoreCase": "contractor", "StringLike": "?ontractor", "StringEquals": "other"}
    users = []
    for operator, value in tests.items():
        denial = deny_if("s3:*", {operator: {"aws:PrincipalTag/kind": value}})
        users.append(create_user(account, operator, policy(allow(), denial)))
        iam.tag_user(UserName=operator, Tags=tags(kind="Contractor"))

    lose(fleet, account, lambda: [iam.untag_user(UserName=name, TagKeys=["kind"]) for name in tests], "rewind")

    assert [outcome(user.s3.list_buckets) for user in users] == [DENIED, DENIED, OK]


def test_new_tag_of_a_queue_only_withdraws_access(fleet, account):
    def tagged(value):
        return {"StringEquals": {"aws:ResourceTag/env": value}}

    sqs = account.client("sqs")
    url = sqs.create_queue(QueueName="jobs", tags={"env": "prod"})["QueueUrl"]
    policies = {
        "gains": policy(allow(Condition=tagged("dev"))),
        "loses": policy(allow(Condition=tagged("prod"))),
        "denied": policy(allow(), deny_if("sqs:*", tagged("dev"))),
        "unaffected": policy(allow()),
    }
    users = {name: create_user(account, name, text).client("sqs") for name, text in policies.items()}

    lose(fleet, account, lambda: sqs.tag_queue(QueueUrl=url, Tags={"env": "dev"}))

    assert [name for name, user in users.items() if outcome(user.receive_message, QueueUrl=url) == OK] == ["unaffected"]


def test_tag_that_was_removed_and_set_again_keeps_denying_after_a_second_recovery(fleet, account):
    iam = account.client("iam")
    user = create_user(account, "app", policy(allow(), deny_if("s3:*", {"StringEquals": {"aws:PrincipalTag/kind": "guest"}})))
    iam.tag_user(UserName="app", Tags=tags(kind="guest"))
    lose(fleet, account, account.s3.list_buckets)
    fleet.run("cell", "stamp", "--name", "c2", "--blueprint", "dev")

    def set_again():
        iam.untag_user(UserName="app", TagKeys=["kind"])
        iam.tag_user(UserName="app", Tags=tags(kind="guest"))

    lose(fleet, account, set_again, "restore")

    assert outcome(user.s3.list_buckets) == DENIED


def test_queue_that_was_created_again_without_a_tag_stays_closed(fleet, account):
    sqs = account.client("sqs")
    urls = {name: sqs.create_queue(QueueName=name, tags={"share": "yes"})["QueueUrl"] for name in ("closed", "open")}
    user = create_user(account, "app", policy(allow(Condition={"StringEquals": {"aws:ResourceTag/share": "yes"}})))

    def recreate():
        for url in urls.values():
            sqs.delete_queue(QueueUrl=url)
        sqs.create_queue(QueueName="closed")
        sqs.create_queue(QueueName="open", tags={"share": "yes"})

    lose(fleet, account, recreate)

    assert [outcome(user.client("sqs").receive_message, QueueUrl=url) == OK for url in urls.values()] == [False, True]


def test_tag_that_only_another_account_tests_holds(fleet, account):
    def set_level(level):
        account.s3.put_bucket_tagging(Bucket="data", Tagging={"TagSet": tags(level=level)})

    partner = fleet.account("partner")
    user = create_user(partner, "app", policy(allow(Condition={"StringEquals": {"aws:ResourceTag/level": "open"}})))
    account.bucket("data")
    grant = allow("s3:ListBucket", "arn:aws:s3:::data", Principal={"AWS": partner.id})
    account.s3.put_bucket_policy(Bucket="data", Policy=policy(grant))
    set_level("open")

    lose(fleet, account, lambda: set_level("secret"), "rewind")

    assert outcome(user.s3.list_objects_v2, Bucket="data") == DENIED
