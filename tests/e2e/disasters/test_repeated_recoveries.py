"""Revocations that change nothing where they are made, and recoveries that follow each other."""

import json

import pytest
from support.disasters import (
    back_up,
    fetch_restrictions,
    lose_majority,
    rewind_target,
    stop_third_node,
    write_off,
)
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell, read, wait
from support.identities import create_user
from support.policies import allow, deny, policy
from support.sessions import anonymous, client, tenant
from support.unsent import (
    bring_back_first_cell,
    fail_over_unnoticed,
    fail_over_without,
    force_failback,
)

pytestmark = pytest.mark.release
BODY = b"secret"
OBJECT = {"Bucket": "data", "Key": "k"}


@pytest.fixture
def owner(fleet):
    account = tenant(fleet, "data")
    account.s3.put_object(**OBJECT, Body=BODY)
    return account


def enable_acls(owner, bucket):
    owner.s3.delete_public_access_block(Bucket=bucket)
    controls = {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}
    owner.s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=controls)


def reads(user):
    return read(user.s3, "data", "k") == BODY


def expect(observe, expected):
    wait(f"the result {expected}", lambda: observe() == expected)


def restore(fleet, owner):
    fetch_restrictions(fleet, owner)
    write_off(fleet, owner.cell())
    fleet.run("backup", "restore", owner.id, "--yes")
    wait("the account", owner.s3.list_buckets)


@one_cell
def test_public_access_that_was_closed_again_stays_closed_after_a_forced_failback(fleet, owner):
    s3, guest = owner.s3, anonymous(fleet)
    for name in ("acl", "block"):
        owner.bucket(name)
    for name in ("acl", "data"):
        enable_acls(owner, name)
    block = s3.get_public_access_block(Bucket="block")["PublicAccessBlockConfiguration"]

    def public():
        found = [name for name in ("acl", "block") if outcome(guest.list_objects_v2, Bucket=name) == OK]
        return found + ["object"] * (read(guest, "data", "k") == BODY)

    def publish():
        s3.put_bucket_acl(Bucket="acl", ACL="public-read")
        s3.put_object_acl(**OBJECT, ACL="public-read")
        s3.delete_public_access_block(Bucket="block")
        s3.put_bucket_policy(Bucket="block", Policy=policy(allow("s3:ListBucket", "arn:aws:s3:::block", Principal="*")))
        wait("the access", lambda: len(public()) == 3)

    fleet.standby(owner)
    fail_over_without(fleet, owner, publish)
    s3.put_bucket_acl(Bucket="acl", ACL="private")
    s3.put_object_acl(**OBJECT, ACL="private")
    s3.put_public_access_block(Bucket="block", PublicAccessBlockConfiguration=block)
    assert public() == []
    force_failback(fleet, owner)
    expect(public, [])


@one_cell
def test_unsent_replication_that_was_deleted_stays_off_after_a_forced_failback(fleet, owner):
    owner.bucket("mirror", versions=True)
    fleet.standby(owner)

    def replicate():
        owner.replicate("data", "mirror")
        owner.s3.put_object(Bucket="data", Key="first", Body=BODY)
        wait("the replica", lambda: read(owner.s3, "mirror", "first") == BODY)

    fail_over_without(fleet, owner, replicate)
    owner.s3.delete_bucket_replication(Bucket="data")
    force_failback(fleet, owner)
    owner.s3.put_object(**OBJECT, Body=BODY)
    expect(lambda: owner.s3.head_object(**OBJECT).get("ReplicationStatus"), None)


@pytest.mark.parametrize("versions", [False, True])
def test_access_that_a_rewind_removed_stays_removed_after_a_restore(fleet, versions):
    owner = fleet.account("data")
    owner.iam = owner.client("iam")
    owner.bucket("data", versions=versions)
    owner.s3.put_object(**OBJECT, Body=BODY)
    enable_acls(owner, "data")
    raised, guest = create_user(owner, "raised"), anonymous(fleet)
    before = rewind_target(fleet, owner)
    added = create_user(owner, "added", policy(allow()))
    owner.iam.put_user_policy(UserName="raised", PolicyName="own", PolicyDocument=policy(allow()))
    owner.s3.put_object_acl(**OBJECT, ACL="public-read")

    def access():
        return [reads(added), reads(raised), read(guest, "data", "k") == BODY]

    wait("the access", lambda: all(access()))
    back_up(fleet, owner)
    fleet.run("account", "rewind", owner.id, "--at", before, "--yes")
    wait("the rewind", lambda: not any(access()))
    restore(fleet, owner)
    expect(access, [False] * 3)


@one_cell
def test_cancelled_message_move_does_not_resume_after_a_cell_recovery(fleet, owner):
    sqs = owner.client("sqs")
    urls = [sqs.create_queue(QueueName=name)["QueueUrl"] for name in ("dead", "partner")]

    def attribute(url, name):
        return sqs.get_queue_attributes(QueueUrl=url, AttributeNames=[name])["Attributes"][name]

    dead, partner = (attribute(url, "QueueArn") for url in urls)
    redrive = json.dumps({"deadLetterTargetArn": dead, "maxReceiveCount": 1})
    sqs.create_queue(QueueName="jobs", Attributes={"RedrivePolicy": redrive})
    for _ in range(100):
        sqs.send_message_batch(QueueUrl=urls[0], Entries=[{"Id": str(n), "MessageBody": "job"} for n in range(10)])
    task = sqs.start_message_move_task(SourceArn=dead, DestinationArn=partner, MaxNumberOfMessagesPerSecond=1)

    def state():
        return sqs.list_message_move_tasks(SourceArn=dead)["Results"][0]

    wait("the first message", lambda: state()["ApproximateNumberOfMessagesMoved"])
    stop_third_node(fleet, "c1")
    sqs.cancel_message_move_task(TaskHandle=task["TaskHandle"])
    wait("the cancellation", lambda: state()["Status"] == "CANCELLED")
    lose_majority(fleet, owner)
    assert state()["Status"] == "CANCELLED"


@one_cell
def test_late_denials_follow_identities_that_were_renamed_or_federated_after_the_failover(fleet, owner):
    iam = owner.iam
    users = {name: create_user(owner, name, policy(allow())) for name in ("renamed", "broker", "stayer")}
    fleet.standby(owner)

    def revoke():
        named = {"AWS": f"arn:aws:iam::{owner.id}:user/renamed"}
        owner.s3.put_bucket_policy(Bucket="data", Policy=policy(deny("s3:*", "arn:aws:s3:::data/*", Principal=named)))
        iam.put_user_policy(UserName="broker", PolicyName="no", PolicyDocument=policy(deny("sts:GetFederationToken")))

    def federate():
        return users["broker"].client("sts").get_federation_token(Name="guest", Policy=policy(allow()))

    fail_over_unnoticed(fleet, owner, revoke)
    iam.update_user(UserName="renamed", NewUserName="other")
    clients = {name: users[name].s3 for name in ("renamed", "stayer")}
    clients["federated"] = client(owner, federate()["Credentials"])
    assert {read(s3, "data", "k") for s3 in clients.values()} == {BODY}
    bring_back_first_cell(fleet)
    wait("the denial", lambda: outcome(federate) == DENIED)
    expect(lambda: [name for name in clients if read(clients[name], "data", "k") == BODY], ["stayer"])


@one_cell
@pytest.mark.parametrize("old", ["no version", "broken denial"])
def test_denial_with_a_variable_applies_to_an_older_policy_after_a_rewind(fleet, owner, old):
    user = create_user(owner, "k", policy(allow()))
    denial = deny("s3:GetObject", "arn:aws:s3:::data/${aws:username}", Principal="*")
    first = denial if old == "broken denial" else deny("s3:DeleteBucket", "arn:aws:s3:::data", Principal="*")
    owner.s3.put_bucket_policy(Bucket="data", Policy=json.dumps({"Statement": [first]}))
    before = rewind_target(fleet, owner)
    assert reads(user)
    owner.s3.put_bucket_policy(Bucket="data", Policy=policy(denial))
    wait("the denial", lambda: not reads(user))
    fleet.run("account", "rewind", owner.id, "--at", before, "--yes")
    expect(lambda: reads(user), False)
