"""Objects come back from a time when their bucket, key or topic had other settings."""

import json

import pytest
from support.disasters import (
    back_up,
    fetch_restrictions,
    health,
    lose_majority,
    rewind_target,
    stop_third_node,
    write_off,
)
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell, read, wait
from support.identities import create_user
from support.policies import allow, deny, policy

pytestmark = pytest.mark.release
BODY = b"secret"


def put(account, body=BODY, key="k", **more):
    return account.s3.put_object(Bucket="data", Key=key, Body=body, **more)


def versioning(account, status):
    account.s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": status})


def history(account, key="k"):
    versions = account.s3.list_object_versions(Bucket="data", Prefix=key).get("Versions", [])
    return [read(account.s3, "data", key, VersionId=one["VersionId"]) for one in versions]


def deny_reader(account):
    reader = {"AWS": f"arn:aws:iam::{account.id}:user/reader"}
    denial = deny("s3:GetObject", "arn:aws:s3:::data/*", Principal=reader)
    account.s3.put_bucket_policy(Bucket="data", Policy=policy(denial))


@one_cell
@pytest.mark.parametrize("way_back", ["rewind", "restore"])
def test_noncurrent_null_version_survives_a_recovery_with_suspended_versioning(fleet, account, way_back):
    account.bucket("data")
    put(account, b"original")
    versioning(account, "Enabled")
    put(account, b"good")
    if way_back == "restore":
        back_up(fleet, account)
    before = rewind_target(fleet, account)
    put(account, b"bad")
    versioning(account, "Suspended")
    assert history(account) == [b"bad", b"good", b"original"]

    command = ("account", "rewind", "--at", before) if way_back == "rewind" else ("backup", "restore")
    fleet.run(*command, account.id, "--bucket", "data", "--yes")

    assert read(account.s3, "data", "k") == b"good"
    assert history(account) == [b"good", b"bad", b"good", b"original"]


@one_cell
def test_restore_into_a_bucket_that_a_cell_recovery_lost_keeps_its_denial(fleet, account):
    user = create_user(account, "reader", policy(allow()))
    account.bucket("earlier")
    account.fill("earlier", 1, size=10)
    stop_third_node(fleet, "c1")
    account.bucket("data")
    put(account)
    assert read(user.s3, "data", "k") == BODY
    deny_reader(account)
    wait("the denial", lambda: read(user.s3, "data", "k") == DENIED)
    back_up(fleet, account)
    lose_majority(fleet, account)
    wait("the bucket's name", lambda: account.s3.create_bucket(Bucket="data"))

    fleet.run("backup", "restore", account.id, "--bucket", "data", "--yes")

    assert read(account.s3, "data", "k") == BODY
    assert read(user.s3, "data", "k") == DENIED


@one_cell
@pytest.mark.parametrize(("scope", "is_recreated"), [("--bucket data --prefix k", False), ("", False), ("", True)])
def test_rewind_of_a_deleted_bucket_keeps_a_later_denial(fleet, account, scope, is_recreated):
    user = create_user(account, "reader", policy(allow()))
    account.bucket("data")
    put(account)
    assert read(user.s3, "data", "k") == BODY
    before = rewind_target(fleet, account)
    deny_reader(account)
    wait("the denial", lambda: read(user.s3, "data", "k") == DENIED)
    account.s3.delete_object(Bucket="data", Key="k")
    account.s3.delete_bucket(Bucket="data")
    if is_recreated:
        account.bucket("data")

    fleet.run("account", "rewind", account.id, "--at", before, *scope.split(), "--yes")

    assert (read(account.s3, "data", "k"), read(user.s3, "data", "k")) == (BODY, DENIED)


def test_key_that_the_operator_stopped_after_a_move_stays_stopped_in_the_kept_copy(fleet, account):
    leaver, stayer = (create_user(account, name, policy(allow())) for name in ("leaver", "stayer"))
    home, other = account.cell(), account.other_cell()
    fleet.run("account", "move", account.id, "--to", other)
    wait("the move", lambda: account.cell() == other and leaver.s3.list_buckets())
    fleet.run("key", "find", leaver.key["access_key_id"], "--stop")
    fleet.nodes("kill", other)

    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--to", home, "--force", "--yes"))

    wait("the account", stayer.s3.list_buckets)
    wait("the revocation", lambda: outcome(leaver.s3.list_buckets) != OK)


def test_alias_that_was_moved_to_a_stricter_key_does_not_go_back(fleet, account):
    kms = account.client("kms")
    old, new = (kms.create_key()["KeyMetadata"]["Arn"] for _ in range(2))
    kms.create_alias(AliasName="alias/app", TargetKeyId=old)
    user = create_user(account, "reader", policy(allow("s3:*"), allow("kms:Decrypt", old)))
    account.bucket("data")

    def write_and_read():
        account.s3.delete_object(Bucket="data", Key="k")
        put(account, ServerSideEncryption="aws:kms", SSEKMSKeyId="alias/app")
        return read(user.s3, "data", "k")

    assert write_and_read() == BODY
    back_up(fleet, account)
    kms.update_alias(AliasName="alias/app", TargetKeyId=new)
    wait("the new key", lambda: write_and_read() == DENIED)
    fetch_restrictions(fleet, account)
    write_off(fleet, account.cell())
    fleet.run("backup", "restore", account.id, "--yes")
    wait("the account", account.s3.list_buckets)

    assert write_and_read() == DENIED


@one_cell
def test_removed_dead_letter_queue_of_a_subscription_gets_nothing_after_a_cell_recovery(fleet, account):
    sqs, sns = account.client("sqs"), account.client("sns")
    urls = [sqs.create_queue(QueueName=name)["QueueUrl"] for name in ("jobs", "partner")]
    arns = [sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]["QueueArn"] for url in urls]
    topic = sns.create_topic(Name="news")["TopicArn"]
    redrive = {"RedrivePolicy": json.dumps({"deadLetterTargetArn": arns[1]})}
    arn = sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arns[0], Attributes=redrive)["SubscriptionArn"]
    sqs.delete_queue(QueueUrl=urls[0])

    def reaches_partner(text):
        sns.publish(TopicArn=topic, Message=text)
        return text in str(sqs.receive_message(QueueUrl=urls[1], WaitTimeSeconds=2, MaxNumberOfMessages=10))

    assert reaches_partner("first")
    stop_third_node(fleet, "c1")
    sns.set_subscription_attributes(SubscriptionArn=arn, AttributeName="RedrivePolicy", AttributeValue="")
    assert not reaches_partner("second")
    lose_majority(fleet, account)

    assert not reaches_partner("third")


@one_cell
def test_legal_hold_that_a_cell_recovery_has_lost_is_reported(fleet, account):
    account.bucket("data", lock=True)
    version = {"Bucket": "data", "Key": "k", "VersionId": put(account)["VersionId"]}
    stop_third_node(fleet, "c1")
    account.s3.put_object_legal_hold(**version, LegalHold={"Status": "ON"})
    assert outcome(account.s3.delete_object, **version) == DENIED

    lose_majority(fleet, account)

    assert "legal hold" in fleet.run("account", "timers", account.id).output
    wait("the warning", lambda: "outdated protection" in health(fleet))


@one_cell
def test_rewind_does_not_resume_access_logs_that_were_stopped(fleet, account):
    for name in ("data", "logs"):
        account.bucket(name)
    status = {"LoggingEnabled": {"TargetBucket": "logs", "TargetPrefix": "partner/"}}
    account.s3.put_bucket_logging(Bucket="data", BucketLoggingStatus=status)
    before = rewind_target(fleet, account)
    account.s3.put_bucket_logging(Bucket="data", BucketLoggingStatus={})

    fleet.run("account", "rewind", account.id, "--at", before, "--yes")

    assert "LoggingEnabled" not in account.s3.get_bucket_logging(Bucket="data")
    fleet.run("account", "timers", account.id, "--confirm", "--restore-access")
    assert "LoggingEnabled" in account.s3.get_bucket_logging(Bucket="data")
