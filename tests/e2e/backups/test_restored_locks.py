"""A restore of objects brings back their retention and legal holds, unless the operator drops them."""

import os
from datetime import UTC, datetime, timedelta

from support.disasters import back_up
from support.fleet import one_cell, wait

NO_LOCKS = (None, None, False)


def locks(account, bucket, key):
    head = account.s3.head_object(Bucket=bucket, Key=key)
    is_held = head.get("ObjectLockLegalHoldStatus") == "ON"
    return head.get("ObjectLockMode"), head.get("ObjectLockRetainUntilDate"), is_held


def versions(account, bucket):
    return len(account.s3.list_object_versions(Bucket=bucket).get("Versions", []))


@one_cell
def test_locks_are_restored_unless_they_are_dropped(fleet, account):
    account.bucket("data", lock=True)
    account.bucket("copy", lock=True)
    until = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    soon = datetime.now(UTC) + timedelta(seconds=3)
    bodies = {"ended": b"ended", "held": b"held", "retained": os.urandom(300_000), "unlocked": b"unlocked"}
    for key, options in {
        "ended": {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": soon},
        "held": {},
        "retained": {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until},
        "unlocked": {},
    }.items():
        account.s3.put_object(Bucket="data", Key=key, Body=bodies[key], **options)
    back_up(fleet, account)
    account.s3.put_object_legal_hold(Bucket="data", Key="held", LegalHold={"Status": "ON"})
    back_up(fleet, account)
    wait("the end of the short retention", lambda: datetime.now(UTC) > soon)
    restore = ("backup", "restore", account.id, "--bucket", "data", "--into", "copy", "--yes")

    fleet.run(*restore, "--drop-locks")

    assert {locks(account, "copy", key) for key in bodies} == {NO_LOCKS}

    fleet.run(*restore)

    account.assert_holds("copy", bodies)
    assert locks(account, "copy", "held") == (None, None, True)
    assert locks(account, "copy", "retained") == ("COMPLIANCE", until, False)
    assert locks(account, "copy", "unlocked") == NO_LOCKS
    assert versions(account, "copy") == len(bodies) + 2

    account.s3.delete_object(Bucket="copy", Key="ended")
    fleet.run(*restore, "--keep-locks")

    assert locks(account, "copy", "ended") == NO_LOCKS
    assert versions(account, "copy") == len(bodies) + 3


def test_nothing_is_restored_if_the_bucket_cannot_hold_a_selected_lock(server):
    account = server.root()
    account.bucket("data", lock=True)
    account.bucket("plain", versions=True)
    account.s3.put_object(Bucket="data", Key="held", Body=b"body", ObjectLockLegalHoldStatus="ON")
    back_up(server, account)
    # A restore begins with the newest backup, whose objects are not locked.
    account.s3.put_object(Bucket="data", Key="free/new", Body=b"body")
    account.s3.put_object(Bucket="data", Key="free/released", Body=b"body", ObjectLockLegalHoldStatus="ON")
    back_up(server, account)
    account.s3.put_object_legal_hold(Bucket="data", Key="free/released", LegalHold={"Status": "OFF"})
    back_up(server, account)
    restore = ("backup", "restore", account.id, "--bucket", "data", "--into", "plain", "--yes")

    for options in ([], ["--keep-locks"]):
        refusal = server.fails(*restore, *options)
        for text in ("data/held is locked in the backup", "bucket plain does not have Object Lock", "--drop-locks"):
            assert text in refusal
        assert versions(account, "plain") == 0

    server.run(*restore, "--prefix", "free/")
    assert versions(account, "plain") == 2

    server.run(*restore, "--drop-locks")
    assert versions(account, "plain") == 3
