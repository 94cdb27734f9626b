"""Recoveries bring back KMS keys, or objects that need them, after the tenant has scheduled their deletion."""

import pytest
from support.disasters import back_up, write_off
from support.fleet import moment, one_cell, read, wait
from support.unsent import bring_back_first_cell, fail_over_without

pytestmark = pytest.mark.release


@pytest.fixture
def key(account):
    key = account.client("kms").create_key()["KeyMetadata"]["KeyId"]
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="k", Body=b"body", ServerSideEncryption="aws:kms", SSEKMSKeyId=key)
    return key


def test_only_the_tenant_can_enable_a_deleted_key_that_a_backup_brings_back(fleet, account, key):
    back_up(fleet, account)
    before = moment()
    moment()
    account.client("kms").schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
    back_up(fleet, account)
    write_off(fleet, account.cell())
    wait("the restore", lambda: fleet.run("backup", "restore", account.id, "--at", before, "--yes"))
    wait("the account", account.s3.list_buckets)

    fleet.run("account", "timers", account.id, "--confirm", "--restore-access", "--yes")

    assert read(account.s3, "data", "k") == "KMS.DisabledException"
    account.client("kms").enable_key(KeyId=key)
    account.assert_holds("data", {"k": b"body"})


@one_cell
def test_rewind_pauses_the_deletion_of_a_key_that_restored_objects_need(fleet, account, key):
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["earliest"])
    before = moment()
    account.s3.put_object(Bucket="data", Key="k", Body=b"body")
    account.client("kms").schedule_key_deletion(KeyId=key, PendingWindowInDays=7)

    report = fleet.run("account", "rewind", account.id, "--at", before, "--bucket", "data", "--yes").output

    assert "These deletions are paused" in report


@one_cell
def test_saving_an_unsent_write_pauses_the_deletion_of_its_key(fleet, account, key):
    fleet.standby(account)
    fail_over_without(fleet, account, lambda: account.s3.put_object(Bucket="data", Key="late", ServerSideEncryption="aws:kms", SSEKMSKeyId=key))
    account.client("kms").schedule_key_deletion(KeyId=key, PendingWindowInDays=7)

    bring_back_first_cell(fleet)

    assert "These deletions are paused" in fleet.run("account", "timers", account.id).output
