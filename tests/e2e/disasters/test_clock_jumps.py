"""A clock that has jumped makes nothing expire until it is confirmed."""

import datetime
from pathlib import Path

import pytest
from support.errors import DENIED, error
from support.fleet import read, wait
from support.signals import problems
from support.stored import set_clock


def in_days(days):
    return datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)


def clock_variables(days):
    """The variables that put a program's clock ahead. The clients of the test keep the right time."""
    with pytest.MonkeyPatch.context() as patch:
        return set_clock(patch, in_days(days))


def put_locked(account):
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": in_days(2)}
    version = wait("a locked upload", lambda: account.s3.put_object(Bucket="records", Key="k", **lock))["VersionId"]
    return {"Bucket": "records", "Key": "k", "VersionId": version}


def check_locks_hold(fleet, account, earlier_version):
    assert "bulkhead clock confirm" in wait("the problem", lambda: problems(fleet).get("clock-jumped"))["help"]
    shorter = {"Mode": "COMPLIANCE", "RetainUntilDate": in_days(1)}
    for version in (put_locked(account), earlier_version):
        assert error(account.s3.delete_object, **version) == DENIED
        assert error(account.s3.put_object_retention, Retention=shorter, **version) == DENIED


def check_confirmation_ends_the_hold(fleet, account, version, days):
    fleet.run("clock", "confirm")
    wait("the problem to end", lambda: "clock-jumped" not in problems(fleet))
    with pytest.MonkeyPatch.context() as patch:
        set_clock(patch, in_days(days))
        wait("the lock to end", lambda: account.s3.delete_object(**version))


def test_server_holds_locks_and_lifecycle_rules_until_its_clock_is_confirmed(server):
    account = server.root()
    account.bucket("records", lock=True)
    version = put_locked(account)
    account.bucket("logs")
    for key in ("new", "old"):
        account.s3.put_object(Bucket="logs", Key=key, Body=b"log")

    server.env = clock_variables(100)
    for loses_saved_times in (False, False, True):
        server.stop()
        if loses_saved_times:
            files = list(Path(server.data).rglob("TRUSTED_TIME"))
            assert files
            for file in files:
                file.unlink()
        server.start()
        check_locks_hold(server, account, version)

    # One page of the pass examines both objects. Only the second rule is due by the right time.
    expirations = {"new": {"Days": 30}, "old": {"Date": datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)}}
    rules = [{"Status": "Enabled", "Filter": {"Prefix": key}, "Expiration": value} for key, value in expirations.items()]
    account.s3.put_bucket_lifecycle_configuration(Bucket="logs", LifecycleConfiguration={"Rules": rules})
    wait("the lifecycle pass", lambda: read(account.s3, "logs", "old") == "NoSuchKey")
    assert read(account.s3, "logs", "new") == b"log"

    check_confirmation_ends_the_hold(server, account, version, 100)
    server.stop()
    server.start()
    assert "clock-jumped" not in problems(server)


@pytest.mark.release
def test_nodes_whose_clocks_jump_together_do_not_confirm_each_other(fleet, account):
    account.bucket("records", lock=True)
    version = put_locked(account)

    fleet.run("dev", "down")
    fleet.env = clock_variables(5)
    fleet.up({})
    check_locks_hold(fleet, account, version)
    check_confirmation_ends_the_hold(fleet, account, version, 5)
