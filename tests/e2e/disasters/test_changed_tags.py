"""A later change of a tag opens no data of the state that comes back."""

import pytest
from support.disasters import lose
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell, wait
from support.identities import create_user
from support.policies import allow, deny_if, equal, policy, tags
from support.sessions import assume, client, role, tenant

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


@pytest.mark.parametrize("earlier, later", [("open", "secret"), ("secret", "open")])
def test_policy_of_another_account_must_allow_both_values_of_a_tag(fleet, account, earlier, later):
    def set_level(level):
        account.s3.delete_bucket_policy(Bucket="data")
        account.s3.put_bucket_tagging(Bucket="data", Tagging={"TagSet": tags(**{"ou=level": level})})
        grant = allow("s3:ListBucket", "arn:aws:s3:::data", Principal={"AWS": partner.id})
        account.s3.put_bucket_policy(Bucket="data", Policy=policy(grant))

    partner = fleet.account("partner")
    user = create_user(partner, "app", policy(allow(), deny_if("*", {"StringEquals": {"aws:ResourceTag/ou=level": "secret"}})))
    account.bucket("data")
    set_level(earlier)

    lose(fleet, account, lambda: set_level(later), "rewind")

    assert outcome(user.s3.list_objects_v2, Bucket="data") == DENIED
    partner.s3.list_objects_v2(Bucket="data")
    set_level("open")
    user.s3.list_objects_v2(Bucket="data")


def test_session_policy_keeps_denying_by_a_removed_tag(fleet):
    account = tenant(fleet, "data")
    account.s3.put_bucket_tagging(Bucket="data", Tagging={"TagSet": tags(level="secret")})
    limit = policy(allow(), deny_if("*", {"StringEquals": {"aws:ResourceTag/level": "secret"}}))
    session = client(account, assume(create_user(account, "app", policy(allow())).client("sts"), role(account), Policy=limit))

    lose(fleet, account, lambda: account.s3.delete_bucket_tagging(Bucket="data"))

    assert outcome(session.list_objects_v2, Bucket="data") == DENIED


def test_new_tag_of_a_user_grants_access_once_it_is_set_again(fleet, account):
    user = create_user(account, "app", policy(allow("sqs:*"), allow(Condition={"StringEquals": {"aws:PrincipalTag/team": "red"}})))

    def tag():
        account.client("iam").tag_user(UserName="app", Tags=tags(team="red"))

    lose(fleet, account, tag, "rewind")

    assert [outcome(user.s3.list_buckets), outcome(user.client("sqs").list_queues)] == [DENIED, OK]
    tag()
    wait("the access", user.s3.list_buckets)


def test_earlier_values_of_two_rewinds_hold_and_are_guarded_like_the_tag(fleet, account):
    def tag(value):
        account.client("iam").tag_user(UserName="app", Tags=tags(kind=value))

    guest = deny_if("s3:*", {"StringEquals": {"aws:PrincipalTag/kind": "guest"}})
    user = create_user(account, "app", policy(allow(), guest, deny_if("iam:*", equal({"aws:TagKeys": "kind"}))))
    lose(fleet, account, lambda: tag("guest"), "rewind")

    lose(fleet, account, lambda: tag("staff"), "rewind")

    assert outcome(user.s3.list_buckets) == DENIED
    assert outcome(user.client("iam").untag_user, UserName="app", TagKeys=["bulkhead:earlier:kind"]) == DENIED


def test_session_tag_overrides_both_values_of_a_role(fleet):
    account = tenant(fleet, "data")
    arn = role(account, allow(Condition={"StringEquals": {"aws:PrincipalTag/team": "red"}}))
    sts = create_user(account, "app", policy(allow())).client("sts")

    lose(fleet, account, lambda: account.iam.tag_role(RoleName=arn.split("/")[1], Tags=tags(team="red")), "rewind")

    sessions = [assume(sts, arn, Tags=tags(**{key: "red"})) for key in ("team", "bulkhead:earlier:team")]
    assert [outcome(client(account, keys).list_buckets) for keys in sessions] == [OK, DENIED]


def test_bucket_with_acls_keeps_an_untested_tag(fleet, account):
    account.s3.create_bucket(Bucket="data", ObjectOwnership="BucketOwnerPreferred")
    account.s3.put_bucket_tagging(Bucket="data", Tagging={"TagSet": tags(level="open")})

    lose(fleet, account, lambda: account.s3.put_bucket_tagging(Bucket="data", Tagging={"TagSet": tags(level="secret")}), "rewind")

    assert {"Key": "level", "Value": "secret"} in account.s3.get_bucket_tagging(Bucket="data")["TagSet"]


def test_no_earlier_value_is_forgotten_when_there_is_no_room_for_another(fleet, account):
    iam = account.client("iam")
    user = create_user(account, "app", policy(allow(), deny_if("s3:*", {"StringEquals": {"aws:PrincipalTag/kind": "d"}})))
    iam.tag_user(UserName="app", Tags=tags(kind="e"))
    saved = {f"bulkhead:earlier{place}:kind": value for place, value in zip(["", "-2", "-3", "-4"], "abcd")}
    iam.tag_user(UserName="app", Tags=tags(**saved))

    lose(fleet, account, lambda: iam.tag_user(UserName="app", Tags=tags(kind="f")))

    assert outcome(user.s3.list_buckets) == DENIED
