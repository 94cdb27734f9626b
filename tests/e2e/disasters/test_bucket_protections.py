"""A bucket's lifecycle rules and its block of SSE-C meet changes that were lost."""

import pytest
from support.disasters import lose, rewind_target
from support.errors import DENIED, outcome
from support.fleet import one_cell, read
from support.unsent import (
    bring_back_first_cell,
    fail_over_unnoticed,
    fail_over_without,
    force_failback,
    merge,
)

pytestmark = [pytest.mark.release, one_cell]
OBJECT = {"Bucket": "data", "Key": "k"}


def block(account, kind):
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}, "BlockedEncryptionTypes": {"EncryptionType": [kind]}}
    account.s3.put_bucket_encryption(Bucket="data", ServerSideEncryptionConfiguration={"Rules": [rule]})


def test_version_that_an_unsent_deletion_would_have_kept_is_merged_with_its_rule_paused(fleet, account):
    s3 = account.s3
    account.bucket("data", versions=True)
    rule = {"Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1, "NewerNoncurrentVersions": 2}}
    s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": [rule]})
    first, second, _ = (s3.put_object(**OBJECT, Body=body)["VersionId"] for body in (b"1", b"2", b"3"))
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: s3.delete_object(**OBJECT, VersionId=second))
    # The rule would do this after a day.
    s3.delete_object(**OBJECT, VersionId=first)
    bring_back_first_cell(fleet)
    fleet.run("account", "timers", account.id, "--confirm", "--yes")

    merge(fleet, account)

    assert read(s3, "data", "k", VersionId=first) == b"1"
    assert [rules["bucket"] for rules in fleet.json("account", "timers", account.id)[0]["paused_rules"]] == ["data"]


@pytest.mark.parametrize("way", ["cell", "rewind"])
def test_bucket_gets_the_block_of_its_successor(fleet, account, way):
    account.bucket("data")
    block(account, "NONE")

    lose(fleet, account, lambda: (account.s3.delete_bucket(Bucket="data"), account.bucket("data"), block(account, "SSE-C")), way)

    assert outcome(account.s3.put_object, **OBJECT, SSECustomerAlgorithm="AES256", SSECustomerKey="x" * 32) == DENIED


def test_late_block_lists_the_bucket_for_review(fleet, account):
    account.bucket("data")
    block(account, "NONE")
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: block(account, "SSE-C"))

    bring_back_first_cell(fleet)

    assert fleet.json("account", "timers", account.id)[0]["outdated_protection"] == ["bucket data"]


def test_merge_skips_a_version_whose_encryption_the_bucket_blocks(fleet, account):
    account.bucket("data")
    account.s3.put_object(**OBJECT, Body=b"first")
    block(account, "NONE")
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: block(account, "SSE-C"))
    account.s3.put_object(**OBJECT, Body=b"second", SSECustomerAlgorithm="AES256", SSECustomerKey="x" * 32)

    force_failback(fleet, account)

    assert "which the bucket blocks" in merge(fleet, account)["k"]
    assert read(account.s3, "data", "k") == b"first"


def test_objects_that_were_overwritten_despite_unsent_versioning_survive_a_forced_failback(fleet, account):
    s3 = account.s3
    bodies = [b"small", b"large" * 100_000, b"last"]
    for name in ("data", "plain"):
        account.bucket(name)
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"}))
    rewind_target(fleet, account)
    for body in bodies:
        for name in ("data", "plain"):
            s3.put_object(Bucket=name, Key="k", Body=body)
    for name in ("data", "plain"):
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})

    force_failback(fleet, account)

    assert [one["bucket"] for one in fleet.json("account", "unsent", account.id)["kept"]] == ["data"] * 3 + ["plain"]
    assert merge(fleet, account) == {}
    versions = reversed(s3.list_object_versions(Bucket="data")["Versions"])
    assert [read(s3, "data", "k", VersionId=one["VersionId"]) for one in versions] == bodies


def test_rewind_pauses_the_rule_that_would_expire_a_displaced_version(fleet, account):
    account.bucket("data", versions=True)
    rule = {"ID": "history", "Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    account.s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": [rule]})

    lose(fleet, account, lambda: account.s3.put_object(**OBJECT), "rewind")

    assert [paused["rules"] for paused in fleet.json("account", "timers", account.id)[0]["paused_rules"]] == [["history"]]


def test_repeating_an_unsent_default_retention_does_not_hide_that_versions_lack_it(fleet, account):
    def lock():
        rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
        account.s3.put_object_lock_configuration(Bucket="data", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule})

    account.bucket("data", versions=True)
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lock)
    version = account.s3.put_object(**OBJECT)["VersionId"]
    lock()

    bring_back_first_cell(fleet)

    assert outcome(account.s3.delete_object, **OBJECT, VersionId=version) == DENIED


def expire(account):
    rule = {"ID": "all", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
    account.s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": [rule]})


def test_object_that_expired_under_a_rule_which_an_unsent_rewind_removed_is_saved(fleet, account):
    account.bucket("data")
    account.s3.put_object(**OBJECT, Body=b"kept")
    before = rewind_target(fleet, account)
    expire(account)
    fleet.standby(account)
    fail_over_without(fleet, account, lambda: fleet.run("account", "rewind", account.id, "--at", before, "--bucket", "data", "--yes"))
    # The rule would do this after a day.
    account.s3.delete_object(**OBJECT)
    bring_back_first_cell(fleet)
    fleet.run("account", "timers", account.id, "--confirm", "--yes")

    merge(fleet, account)

    assert read(account.s3, "data", "k") == b"kept"
    assert [rules["bucket"] for rules in fleet.json("account", "timers", account.id)[0]["paused_rules"]] == ["data"]


def test_merge_does_not_replace_an_object_that_the_other_cell_never_had(fleet, account):
    account.bucket("data")
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: account.s3.put_object(**OBJECT, Body=b"first"))
    account.s3.put_object(**OBJECT, Body=b"second", IfNoneMatch="*")

    force_failback(fleet, account)

    assert "never had" in merge(fleet, account)["k"]
    assert read(account.s3, "data", "k") == b"first"
