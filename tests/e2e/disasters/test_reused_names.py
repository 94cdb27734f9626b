"""A resource comes back after another one has had its name."""

import pytest
from support.disasters import lose
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell, read, wait
from support.identities import create_user
from support.policies import allow, deny, policy
from support.sessions import anonymous, assume
from support.unsent import fail_over_unnoticed, force_failback

pytestmark = [pytest.mark.release, one_cell]
OBJECT = {"Bucket": "data", "Key": "k"}


def create_open_bucket(account):
    wait("the name", lambda: account.s3.create_bucket(Bucket="data", ObjectOwnership="BucketOwnerPreferred"))
    account.s3.delete_public_access_block(Bucket="data")


def share(account, partner):
    grant = allow("s3:GetObject", "arn:aws:s3:::data/*", Principal={"AWS": partner.id})
    account.s3.put_bucket_policy(Bucket="data", Policy=policy(grant))


def test_opening_a_new_queue_does_not_open_the_messages_of_the_old_one(fleet, account):
    sqs = account.client("sqs")
    user = create_user(account, "app", policy(allow()))
    url = sqs.create_queue(QueueName="jobs")["QueueUrl"]
    closed = {"Policy": policy(deny("sqs:ReceiveMessage", Principal={"AWS": f"arn:aws:iam::{account.id}:user/app"}))}

    def change():
        sqs.set_queue_attributes(QueueUrl=url, Attributes=closed)
        sqs.delete_queue(QueueUrl=url)
        sqs.create_queue(QueueName="jobs", Attributes=closed)
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": ""})

    lose(fleet, account, change)

    assert outcome(user.client("sqs").receive_message, QueueUrl=url) == DENIED


@pytest.mark.parametrize("way", ["cell", "rewind"])
def test_opening_a_new_bucket_does_not_open_the_objects_of_the_old_one(fleet, account, way):
    partner = fleet.account("partner")
    create_open_bucket(account)
    share(account, partner)
    account.s3.put_object(**OBJECT, Body=b"x", ACL="public-read")

    def change():
        account.s3.put_public_access_block(Bucket="data", PublicAccessBlockConfiguration={"IgnorePublicAcls": True})
        account.s3.delete_bucket_policy(Bucket="data")
        account.s3.delete_object(**OBJECT)
        account.s3.delete_bucket(Bucket="data")
        create_open_bucket(account)
        share(account, partner)

    lose(fleet, account, change, way)

    account.assert_holds("data", {"k": b"x"})
    assert [read(s3, "data", "k") for s3 in (anonymous(fleet), partner.s3)] == [DENIED, DENIED]


def test_creating_a_bucket_again_withdraws_its_unsent_policy(fleet, account):
    partner = create_user(account, "app")
    grant = allow("s3:GetObject", "arn:aws:s3:::data/*", Principal={"AWS": f"arn:aws:iam::{account.id}:user/app"})
    account.bucket("data")
    fleet.standby(account)

    def change():
        account.s3.put_bucket_policy(Bucket="data", Policy=policy(grant))
        account.s3.put_object(**OBJECT, Body=b"x")

    fail_over_unnoticed(fleet, account, change)
    account.s3.delete_bucket(Bucket="data")
    wait("the name", lambda: account.s3.create_bucket(Bucket="data"))

    force_failback(fleet, account)

    account.assert_holds("data", {"k": b"x"})
    assert read(partner.s3, "data", "k") == DENIED


def test_rewind_does_not_put_a_user_back_into_the_earlier_group_of_a_name(fleet, account):
    iam = account.client("iam")
    user = create_user(account, "app")
    membership = {"GroupName": "dev", "UserName": "app"}
    iam.create_group(GroupName="dev")
    iam.put_group_policy(GroupName="dev", PolicyName="own", PolicyDocument=policy(allow("s3:*")))
    iam.add_user_to_group(**membership)

    def change():
        iam.remove_user_from_group(**membership)
        iam.update_group(GroupName="dev", NewGroupName="seniors")
        iam.create_group(GroupName="dev")
        iam.add_user_to_group(**membership)

    lose(fleet, account, change, "rewind")

    assert iam.list_groups_for_user(UserName="app")["Groups"] == []
    assert outcome(user.s3.list_buckets) == DENIED


@pytest.mark.parametrize("successors", [1, 2])
def test_tag_of_a_new_queue_does_not_open_the_messages_of_the_old_one(fleet, account, successors):
    sqs = account.client("sqs")
    user = create_user(account, "app", policy(allow(Condition={"StringEquals": {"aws:ResourceTag/class": "open"}})))
    url = sqs.create_queue(QueueName="jobs", tags={"class": "open"})["QueueUrl"]

    def change():
        sqs.tag_queue(QueueUrl=url, Tags={"class": "closed"})
        for _ in range(successors):
            sqs.delete_queue(QueueUrl=url)
            sqs.create_queue(QueueName="jobs", tags={"class": "open"})

    lose(fleet, account, change)

    assert outcome(user.client("sqs").receive_message, QueueUrl=url) == DENIED


def test_revocations_apply_to_the_resources_that_only_the_old_cell_has_created_again(fleet, account):
    iam, sqs = account.client("iam"), account.client("sqs")
    user = create_user(account, "app", policy(allow(["sts:*", "sqs:*"])))
    principal = {"AWS": f"arn:aws:iam::{account.id}:user/app"}
    membership = {"GroupName": "dev", "UserName": "app"}
    closed = {"Policy": policy(deny("sqs:ReceiveMessage", Principal=principal))}
    url = sqs.create_queue(QueueName="jobs", Attributes=closed)["QueueUrl"]

    def trust(who):
        return policy({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": who})

    def create():
        iam.create_role(RoleName="job", AssumeRolePolicyDocument=trust(principal))
        iam.create_group(GroupName="dev")
        iam.add_user_to_group(**membership)

    def create_again():
        iam.remove_user_from_group(**membership)
        iam.delete_group(GroupName="dev")
        iam.delete_role(RoleName="job")
        sqs.delete_queue(QueueUrl=url)
        sqs.create_queue(QueueName="jobs")
        create()

    create()
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, create_again)
    iam.remove_user_from_group(**membership)
    iam.update_assume_role_policy(RoleName="job", PolicyDocument=trust({"Service": "s3.amazonaws.com"}))
    sqs.send_message(QueueUrl=url, MessageBody="secret")

    force_failback(fleet, account)

    assert iam.list_groups_for_user(UserName="app")["Groups"] == []
    assert outcome(assume, sts=user.client("sts"), arn=f"arn:aws:iam::{account.id}:role/job") == DENIED
    assert outcome(user.client("sqs").receive_message, QueueUrl=url) == DENIED


def test_revocations_apply_to_identities_that_got_their_names_in_both_cells(fleet, account):
    iam = account.client("iam")
    membership = {"GroupName": "dev", "UserName": "app"}
    users = []
    account.bucket("data")
    iam.create_group(GroupName="old")
    fleet.standby(account)

    def add_user():
        users.append(create_user(account, "app", policy(allow("s3:*"))))
        iam.add_user_to_group(**membership)

    fail_over_unnoticed(fleet, account, lambda: (iam.update_group(GroupName="old", NewGroupName="dev"), add_user()))
    iam.create_group(GroupName="dev")
    add_user()
    iam.remove_user_from_group(**membership)
    denial = deny("s3:ListBucket", "arn:aws:s3:::data", Principal={"AWS": f"arn:aws:iam::{account.id}:user/app"})
    account.s3.put_bucket_policy(Bucket="data", Policy=policy(denial))

    force_failback(fleet, account)

    assert [outcome(users[0].s3.list_buckets), outcome(users[0].s3.list_objects_v2, Bucket="data")] == [OK, DENIED]
    assert iam.list_groups_for_user(UserName="app")["Groups"] == []


def test_queue_keeps_the_grant_that_all_of_its_successors_had(fleet, account):
    sqs = account.client("sqs")
    user = create_user(account, "app")

    def create(action):
        grant = allow(action, Principal={"AWS": f"arn:aws:iam::{account.id}:user/app"})
        return sqs.create_queue(QueueName="jobs", Attributes={"Policy": policy(grant)})["QueueUrl"]

    url = create("sqs:ReceiveMessage")

    lose(fleet, account, lambda: [(sqs.delete_queue(QueueUrl=url), create(action)) for action in ("sqs:ReceiveMessage", "sqs:*")])

    assert outcome(user.client("sqs").receive_message, QueueUrl=url) == OK


def test_grant_of_later_queues_does_not_open_the_messages_of_the_first(fleet, account):
    sqs = account.client("sqs")
    user = create_user(account, "app")

    def grant(action):
        return {"Policy": policy(allow(action, Principal={"AWS": f"arn:aws:iam::{account.id}:user/app"}))}

    url = sqs.create_queue(QueueName="jobs", Attributes=grant("sqs:*"))["QueueUrl"]

    def change():
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": ""})
        for _ in range(2):
            sqs.delete_queue(QueueUrl=url)
            sqs.create_queue(QueueName="jobs", Attributes=grant("sqs:ReceiveMessage"))

    lose(fleet, account, change)

    assert outcome(user.client("sqs").receive_message, QueueUrl=url) == DENIED
