"""A recovery loses the change with which a tenant had protected its data."""

import pytest
from support.disasters import back_up, fetch_restrictions, health, lose
from support.errors import DENIED, outcome
from support.fleet import moment, one_cell, read, wait
from support.identities import create_user
from support.policies import allow, policy
from support.unsent import (
    bring_back_first_cell,
    fail_over_unnoticed,
    fail_over_without,
    merge,
)

pytestmark = [pytest.mark.release, one_cell]


def enable_versioning(account):
    account.s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})


def set_rules(account, *rules):
    enabled = [{"Status": "Enabled", "Filter": {}, **rule} for rule in rules]
    account.s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": enabled})


def shorten_days(fleet, *scope):
    fleet.run("setting", "set", "cell.lifecycle-day-seconds", 1, "--expected-version", 0, "--bake-seconds", 0, *scope)


def test_unsent_versioning_and_default_retention_apply_to_the_first_write(fleet, account):
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="k", Body=b"original")
    fleet.standby(account)

    def protect():
        enable_versioning(account)
        for mode in ("COMPLIANCE", "GOVERNANCE"):
            lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": mode, "Days": 1}}}
            account.s3.put_object_lock_configuration(Bucket="data", ObjectLockConfiguration=lock)
        fetch_restrictions(fleet, account)

    fail_over_without(fleet, account, protect)
    account.s3.put_object(Bucket="data", Key="k", Body=b"later")

    assert read(account.s3, "data", "k", VersionId="null") == b"original"
    assert account.s3.head_object(Bucket="data", Key="k")["ObjectLockMode"] == "GOVERNANCE"


def test_version_that_unsent_versioning_would_have_kept_is_saved(fleet, account):
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="k", Body=b"original")
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: enable_versioning(account))
    account.s3.put_object(Bucket="data", Key="k", Body=b"later")

    bring_back_first_cell(fleet)

    assert merge(fleet, account) == {}
    versions = account.s3.list_object_versions(Bucket="data")["Versions"]
    assert [read(account.s3, "data", "k", VersionId=one["VersionId"]) for one in versions] == [b"later", b"original"]
    assert "only in the undo log" in fleet.run("account", "timers", account.id).output


@pytest.mark.parametrize("recovery", ["rewind", "restore"])
def test_object_that_comes_back_without_its_kms_key_is_reported(fleet, account, recovery):
    user = create_user(account, "reader", policy(allow("s3:GetObject")))
    key = account.client("kms").create_key()["KeyMetadata"]["Arn"]
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="k", Body=b"secret")
    back_up(fleet, account)
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["earliest"])
    before = moment()
    account.s3.copy_object(Bucket="data", Key="k", CopySource="data/k", ServerSideEncryption="aws:kms", SSEKMSKeyId=key)
    assert read(user.s3, "data", "k") == DENIED

    command = ("account", "rewind", "--at", before) if recovery == "rewind" else ("backup", "restore")
    report = fleet.run(*command, account.id, "--bucket", "data", "--yes").output

    assert "lack their latest KMS key" in report
    wait("the warning", lambda: "outdated protection" in health(fleet))
    fleet.run("account", "timers", account.id, "--confirm")
    wait("its end", lambda: "outdated protection" not in health(fleet))


@pytest.mark.parametrize("size", [10, 100_000])
def test_object_is_restored_once_the_lost_rotation_of_its_key_is_repeated(fleet, account, size):
    kms = account.client("kms")
    key = kms.create_key()["KeyMetadata"]["Arn"]
    target = {"Bucket": "data", "Key": "k", "ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key}
    account.bucket("data")
    account.s3.put_object(**target, Body=b"sent")
    fleet.standby(account)

    def rotate_and_write():
        kms.rotate_key_on_demand(KeyId=key)
        account.s3.put_object(**target, Body=bytes(size))
        back_up(fleet, account)

    fail_over_without(fleet, account, rotate_and_write)
    restore = ("backup", "restore", account.id, "--bucket", "data", "--yes")
    assert "lost in a recovery" in fleet.fails(*restore)

    kms.rotate_key_on_demand(KeyId=key)
    fleet.run(*restore)

    assert read(account.s3, "data", "k") == bytes(size)


def test_confirmed_deletions_are_paused_again_when_their_cancellation_arrives(fleet, account):
    kms = account.client("kms")
    key = kms.create_key()["KeyMetadata"]["KeyId"]
    kms.schedule_key_deletion(KeyId=key)
    account.bucket("data")
    rule = {"ID": "old", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 30}}
    account.s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": [rule]})
    fleet.standby(account)

    def cancel():
        kms.cancel_key_deletion(KeyId=key)
        account.s3.delete_bucket_lifecycle(Bucket="data")

    fail_over_unnoticed(fleet, account, cancel)
    assert fleet.json("account", "timers", account.id, "--confirm")[0]["paused_rules"] == []

    bring_back_first_cell(fleet)

    [timers] = fleet.json("account", "timers", account.id)
    assert [paused["rules"] for paused in timers["paused_rules"]] == [["old"]]
    assert timers["paused_key_deletions"] == [f"KMS key {key}"]


def test_version_that_has_lost_its_legal_hold_is_kept_until_the_recovery_is_confirmed(fleet, account):
    account.bucket("data", lock=True)
    version = {"Bucket": "data", "Key": "k"}
    version["VersionId"] = account.s3.put_object(**version, Body=b"evidence")["VersionId"]

    lose(fleet, account, lambda: account.s3.put_object_legal_hold(**version, LegalHold={"Status": "ON"}))

    for key in ("k", "later"):
        account.s3.put_object(Bucket="data", Key=key)
    set_rules(account, {"Expiration": {"Days": 1}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}})
    shorten_days(fleet)
    wait("the rule", lambda: read(account.s3, "data", "later") == "NoSuchKey")

    assert read(account.s3, "data", "k", VersionId=version["VersionId"]) == b"evidence"
    assert outcome(account.s3.delete_object, **version) == DENIED
    assert "object lock protects" in fleet.fails("account", "delete", account.id, "--purge", "--yes")
    fleet.run("account", "timers", account.id, "--confirm", "--bucket", "data")
    account.s3.delete_object(**version)


def test_object_does_not_expire_by_a_tag_that_a_rewind_has_brought_back(fleet, account):
    account.bucket("data")
    filters = [{"Tag": {"Key": "scratch", "Value": "yes"}}, {"Prefix": "later"}]
    set_rules(account, *({"Filter": one, "Expiration": {"Days": 1}} for one in filters))
    account.s3.put_object(Bucket="data", Key="k", Body=b"body", Tagging="scratch=yes")
    lose(fleet, account, lambda: account.s3.delete_object_tagging(Bucket="data", Key="k"), "rewind")

    account.s3.put_object(Bucket="data", Key="later")
    shorten_days(fleet)
    wait("the other rule", lambda: read(account.s3, "data", "later") == "NoSuchKey")

    assert read(account.s3, "data", "k") == b"body"
    fleet.run("account", "timers", account.id, "--confirm", "--object-access")
    wait("the expiry", lambda: read(account.s3, "data", "k") == "NoSuchKey")


def test_message_that_an_unsent_retention_period_would_have_kept_is_saved(fleet, account):
    sqs = account.client("sqs")
    fleet.standby(account)
    url = sqs.create_queue(QueueName="jobs", Attributes={"MessageRetentionPeriod": "60"})["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody="job")
    longer = {"MessageRetentionPeriod": "86400"}

    def count():
        attributes = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
        return int(attributes["ApproximateNumberOfMessages"])

    moment()
    fail_over_unnoticed(fleet, account, lambda: sqs.set_queue_attributes(QueueUrl=url, Attributes=longer))
    wait("the expiry", lambda: count() == 0)

    bring_back_first_cell(fleet)

    assert count() == 1


def test_version_that_an_unsent_default_retention_has_missed_is_kept(fleet, account):
    account.bucket("data", lock=True)
    fleet.standby(account)
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
    s3 = account.s3
    fail_over_unnoticed(fleet, account, lambda: s3.put_object_lock_configuration(Bucket="data", ObjectLockConfiguration=lock))
    version = s3.put_object(Bucket="data", Key="k")["VersionId"]

    bring_back_first_cell(fleet)

    wait("the warning", lambda: "outdated protection" in health(fleet))
    assert outcome(s3.delete_object, Bucket="data", Key="k", VersionId=version) == DENIED


def test_object_that_expired_by_a_rule_whose_removal_was_unsent_is_saved(fleet, account):
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="k", Body=b"body")
    set_rules(account, {"Expiration": {"Days": 1}})
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: account.s3.delete_bucket_lifecycle(Bucket="data"))
    fleet.run("account", "timers", account.id, "--confirm")
    shorten_days(fleet, "--cell", "c3")
    wait("the expiry", lambda: read(account.s3, "data", "k") == "NoSuchKey")

    bring_back_first_cell(fleet)

    assert merge(fleet, account) == {}
    assert read(account.s3, "data", "k") == b"body"


def test_bucket_gets_the_versioning_of_its_lost_successor(fleet, account):
    account.bucket("data")

    def recreate():
        account.s3.delete_bucket(Bucket="data")
        account.bucket("data", lock=True)

    lose(fleet, account, recreate)

    assert account.s3.get_bucket_versioning(Bucket="data").get("Status") == "Enabled"
    assert "bucket data" in fleet.run("account", "timers", account.id).output


def test_merge_beneath_a_delete_marker_pauses_the_lifecycle_rules(fleet, account):
    account.bucket("data", versions=True)
    set_rules(account, {"ID": "old-versions", "NoncurrentVersionExpiration": {"NoncurrentDays": 1}})
    fleet.standby(account)
    fail_over_without(fleet, account, lambda: account.s3.put_object(Bucket="data", Key="k"))
    account.s3.delete_object(Bucket="data", Key="k")
    bring_back_first_cell(fleet)
    fleet.run("account", "timers", account.id, "--confirm")

    assert merge(fleet, account) == {}

    assert "old-versions" in fleet.run("account", "timers", account.id).output
