"""Fleets that earlier versions stored open in this one, and their backups can be restored.

`scripts/stored/COMMIT.tar.xz` is a data directory that the build of COMMIT wrote, and `COMMIT.json` describes its
contents. `compare.py` compares the two, and does so again after moving the accounts and encrypting old objects.

`store.py` has stored the files `COMMIT-KIND.*`, and `reopen.py` checks them.
"""

import hashlib

import pytest
from support import dedup
from support.fleet import Account, read, wait
from support.namespaces import isolated
from support.stored_fleet import StoredFleet
from support.tools import REPOSITORY, run_tool, script


def sha256(data):
    return hashlib.sha256(data).hexdigest()


@pytest.fixture
def open_stored(request, programs, monkeypatch):
    def start(commit):
        fleet = StoredFleet(programs, commit, monkeypatch)
        request.addfinalizer(fleet.down)
        fleet.start()
        return fleet

    return start


def assert_coded(account, expected):
    """The index lists only shards for the object, and reading it with an AZ down needs the stored parity."""
    fleet = account.fleet
    cell = account.cell()
    storage = wait("the node's report", lambda: fleet.json("cell", "show", cell)["storage"]["nodes"][0]["storage"])
    assert storage["coding"]["shards_only_bytes"] >= expected["len"]

    fleet.run("node", "stop", f"{cell}-1")
    wait("a leader", lambda: account.s3.head_bucket(Bucket=expected["bucket"]))
    body = account.s3.get_object(Bucket=expected["bucket"], Key=expected["key"])["Body"].read()
    assert sha256(body) == expected["sha256"]
    fleet.run("node", "start", f"{cell}-1")


def assert_deduplicates(account, expected):
    """A new upload shares the stored pieces."""
    bucket = expected["bucket"]
    assert dedup.is_enabled(account, bucket)
    assert dedup.sizes(account, bucket) == (expected["logical_bytes"], expected["stored_bytes"])

    body = read(account.s3, bucket, expected["key"])
    account.s3.put_object(Bucket=bucket, Key="duplicate", Body=body)
    assert dedup.sizes(account, bucket) == (expected["logical_bytes"] + len(body), expected["stored_bytes"])


def assert_archive_restores(account, expected, directory):
    account.fleet.run("archive", "restore", expected["url"], directory, env=account.environment())
    files = [path for path in directory.rglob("*") if path.is_file()]
    assert {str(path.relative_to(directory)): sha256(path.read_bytes()) for path in files} == expected["files"]


def assert_queued(account, expected):
    """Leaves the messages in the queue."""
    options = {"MaxNumberOfMessages": 10, "VisibilityTimeout": 0, "WaitTimeSeconds": 20}
    response = account.client("sqs").receive_message(QueueUrl=expected["url"], **options)
    assert sorted(message["Body"] for message in response.get("Messages", [])) == expected["messages"]


def test_stored_fleet_of_the_first_release_opens(open_stored):
    open_stored("e7364cd").compare()


def test_stored_fleet_with_versions_locks_and_users_opens(open_stored):
    open_stored("75cca00").compare()


def test_stored_fleet_with_encryption_and_a_backup_opens(open_stored):
    fleet = open_stored("e6139a15")
    fleet.compare()
    fleet.compare_backup()


def test_stored_fleet_with_queues_archives_and_coded_data_opens(open_stored, scratch):
    fleet = open_stored("0bfcaf21")
    contents = fleet.contents
    account = Account(fleet, contents["accounts"][0])

    assert_queued(account, contents["queue"])
    assert_archive_restores(account, contents["archive"], scratch / "before-move")
    assert_deduplicates(account, contents["deduplication"])
    assert_coded(account, contents["coded"])

    fleet.compare()
    assert_queued(account, contents["queue"])
    assert_archive_restores(account, contents["archive"], scratch / "after-move")

    fleet.compare_backup()


@pytest.mark.parametrize("kind", ["fleet", "hosts", "server"])
def test_stored_installation_of_release_0_1_0_opens(kind, programs, scratch):
    command = isolated(*script("stored/reopen"), programs, scratch, "769d0e0a", kind)
    run_tool(*command, home=scratch, env={"PYTHONPATH": str(REPOSITORY / "tests/e2e")})
