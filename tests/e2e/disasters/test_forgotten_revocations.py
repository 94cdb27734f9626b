"""An account makes more revocations than its record of restrictions can hold."""

import uuid

import pytest
from support.disasters import lose, rewind_target
from support.errors import DENIED
from support.fleet import one_cell, read
from support.identities import create_user
from support.policies import allow, deny, policy

pytestmark = pytest.mark.release


def deny_reads(account, bucket, keys):
    paths = [f"arn:aws:s3:::{bucket}/{key}" for key in keys]
    account.s3.put_bucket_policy(Bucket=bucket, Policy=policy(deny("s3:GetObject", paths, Principal="*")))


def overflow_record(account):
    for number in range(22):
        account.bucket(f"other-{number}")
        deny_reads(account, f"other-{number}", [f"{uuid.uuid4()}/*" for _ in range(280)])


@one_cell
def test_rewind_keeps_a_denial_that_the_record_has_dropped(fleet, account):
    user = create_user(account, "app", policy(allow()))
    account.bucket("data")
    for key in ("open", "secret"):
        account.s3.put_object(Bucket="data", Key=key, Body=b"body")
    before = rewind_target(fleet, account)
    deny_reads(account, "data", ["secret"])
    overflow_record(account)

    fleet.run("account", "rewind", account.id, "--at", before, "--bucket", "data", "--yes")

    assert [read(user.s3, "data", key) for key in ("open", "secret")] == [b"body", DENIED]


def test_restore_reports_that_denials_may_be_missing(fleet, account):
    lose(fleet, account, lambda: overflow_record(account), "restore")

    assert "Deny statements may be missing" in fleet.run("account", "timers", account.id).output
    fleet.run("account", "timers", account.id, "--confirm")
    assert "Deny statements" not in fleet.run("account", "timers", account.id).output
