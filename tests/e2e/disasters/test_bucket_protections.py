"""A bucket's lifecycle rules and its block of SSE-C meet changes that were lost."""

import pytest
from support.disasters import lose
from support.errors import DENIED, outcome
from support.fleet import one_cell, read
from support.unsent import bring_back_first_cell, fail_over_unnoticed, merge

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
