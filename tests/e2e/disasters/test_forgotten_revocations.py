"""An account makes more revocations than its record of restrictions can hold."""

import uuid

import pytest
from support.disasters import fetch_restrictions, lose, rewind_target
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell, read, wait
from support.identities import create_user
from support.policies import allow, deny, policy
from support.unsent import bring_back_first_cell, fail_over_unnoticed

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


@one_cell
def test_unsent_revocation_applies_although_the_new_cell_has_no_room_for_it(fleet, account):
    user = create_user(account, "leaver", policy(allow()))
    iam = account.client("iam")
    (key,) = iam.list_access_keys(UserName="leaver")["AccessKeyMetadata"]
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: iam.delete_access_key(UserName="leaver", AccessKeyId=key["AccessKeyId"]))
    overflow_record(account)
    fetch_restrictions(fleet, account)
    assert outcome(user.s3.list_buckets) == OK

    bring_back_first_cell(fleet)

    wait("the revocation", lambda: outcome(user.s3.list_buckets) == "InvalidAccessKeyId")


@one_cell
def test_dropped_revocations_of_the_old_cell_spare_a_later_user(fleet, account):
    earlier = create_user(account, "earlier", policy(allow()))
    account.bucket("data")
    fleet.standby(account)

    def replace_denials():
        for _ in range(22):
            deny_reads(account, "data", [f"{uuid.uuid4()}/*" for _ in range(280)])

    fail_over_unnoticed(fleet, account, replace_denials)
    later = create_user(account, "later", policy(allow()))

    bring_back_first_cell(fleet)

    wait("the withdrawal", lambda: outcome(earlier.s3.list_buckets) != OK)
    assert outcome(later.s3.list_buckets) == OK
