"""An account's undo log during moves, drains and failovers."""

import os
import re

import pytest
from support.fleet import DEADLINE_SECONDS, blueprint, moment, read, wait
from support.signals import metrics

WAIT = ("--wait", DEADLINE_SECONDS)


def fill(account, bucket):
    """Writes chunked, inline, multipart and SSE-KMS objects, and returns their bytes by key."""
    s3 = account.s3
    bodies = account.fill(bucket, 2, 600_000) | account.fill(bucket, 2, 100, "inline")
    bodies |= {"kms": os.urandom(20_000), "parts": os.urandom((5 << 20) + 9)}
    s3.put_object(Bucket=bucket, Key="kms", Body=bodies["kms"], ServerSideEncryption="aws:kms")
    upload = {
        "Bucket": bucket,
        "Key": "parts",
        "UploadId": s3.create_multipart_upload(Bucket=bucket, Key="parts")["UploadId"],
    }
    pieces = enumerate([bodies["parts"][: 5 << 20], bodies["parts"][5 << 20 :]], 1)
    parts = [
        {"PartNumber": n, "ETag": s3.upload_part(**upload, PartNumber=n, Body=piece)["ETag"]} for n, piece in pieces
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    return bodies


def alias(bucket, at):
    return f"{bucket}-{at.lower().replace('-', '').replace(':', '')}-s3alias"


# In CI, the tests of the cell's index and the fleet simulation move undo logs.
@pytest.mark.release
def test_the_undo_log_follows_its_account_until_a_forced_failover(fleet):
    account = fleet.account("tenant")
    s3, iam = account.s3, account.client("iam")
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"] == 7)
    good = {}
    for bucket in ("plain", "versioned", "deleted"):
        account.bucket(bucket, versions=bucket == "versioned")
        good[bucket] = fill(account, bucket)
    tags = [{"Key": "team", "Value": "a"}]
    s3.put_bucket_tagging(Bucket="plain", Tagging={"TagSet": tags})
    iam.create_user(UserName="ada")
    first = moment()
    for bucket, bodies in good.items():
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in bodies]})
    s3.delete_bucket(Bucket="deleted")
    s3.delete_bucket_tagging(Bucket="plain")
    iam.delete_user(UserName="ada")
    moments = {(bucket, first): good[bucket] for bucket in ("plain", "versioned")}

    def after(*command):
        """Overwrites an object, runs the command, and compares the account at all earlier moments."""
        bodies = account.fill("plain", 1, prefix="later")
        moments["plain", moment()] = bodies
        account.fill("plain", 1, prefix="later")
        before, cell = fleet.json("account", "undo-log", account.id), account.cell()
        fleet.run(*command, *WAIT)
        assert account.cell() != cell
        for (bucket, at), bodies in moments.items():
            assert fleet.json("account", "undo-log", account.id) == before
            account.assert_holds(alias(bucket, at), bodies)

    after("account", "move", account.id, "--to", account.other_cell())
    after("account", "moves", "undo", account.id)
    after("cell", "drain", account.cell())
    home = account.cell()
    # This cell is newer than every record.
    fleet.standby(account)
    after("account", "failover", account.id, "--yes")

    fleet.run("account", "rewind", account.id, "--at", first, "--yes")
    for bucket, bodies in good.items():
        account.assert_holds(bucket, bodies)
    assert read(s3, "plain", "later0") == "NoSuchKey"
    assert s3.get_bucket_tagging(Bucket="plain")["TagSet"] == tags
    assert [user["UserName"] for user in iam.list_users()["Users"]] == ["ada"]

    # The standby has the old records, but none of the restore.
    wait("the standby", lambda: fleet.json("account", "standby"))
    fleet.caught_up()
    fleet.nodes("kill", "c3")
    fleet.run("account", "failover", account.id, "--force", "--yes", *WAIT)
    assert account.cell() == home
    account.assert_holds("plain", good["plain"])
    assert "is outside the undo log" in fleet.fails("account", "rewind", account.id, "--at", first, "--yes")


@pytest.mark.release
def test_erasures_and_the_days_of_buckets_hold_through_moves_and_failovers(fleet):
    account = fleet.account("tenant")
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"] == 7)
    account.bucket("plain")
    account.bucket("scratch")
    old, then = account.fill("plain", 2, size=20_000), moment()
    new = account.fill("plain", 2, size=20_000)

    # The first cell keeps its log for the move back.
    fleet.run("account", "move", account.id, "--to", account.other_cell(), *WAIT)
    fleet.run("account", "erase-history", account.id, "--bucket", "plain", "--key", "k0", "--yes")
    fleet.run("account", "undo-log", account.id, "--bucket", "scratch", "--days", 0, "--yes")
    fleet.run("account", "moves", "undo", account.id, *WAIT)
    assert [read(account.s3, alias("plain", then), key) for key in old] == ["InvalidRequest", old["k1"]]
    wait("the deletion", lambda: fleet.json("account", "undo-log", account.id)["bytes"] == 20_000)

    fleet.standby(account)
    fleet.run("account", "failover", account.id, "--yes", *WAIT)
    assert "its history was erased" in fleet.fails("account", "rewind", account.id, "--at", then, "--yes")
    account.assert_holds("plain", {"k0": new["k0"], "k1": old["k1"]})

    wait("the standby", lambda: fleet.json("account", "standby"))
    fleet.caught_up()
    fleet.nodes("kill", account.cell())
    fleet.run("account", "failover", account.id, "--force", "--yes", *WAIT)
    buckets = fleet.json("account", "undo-log", account.id)["buckets"]
    assert {status["bucket"]: status["days"] for status in buckets}["scratch"] == 0


def test_a_move_to_a_cell_with_fewer_undo_days_waits_and_says_why(fleet):
    account = fleet.account("tenant")
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"] == 7)
    account.bucket("plain")
    bodies, then, target = account.fill("plain", 1), moment(), account.other_cell()
    account.fill("plain", 1)
    neighbour = fleet.account("neighbour")
    if neighbour.cell() != target:
        fleet.run("account", "move", neighbour.id, "--to", target, *WAIT)
    fleet.run("setting", "set", "cell.undo-days", 0, "--cell", target, "--expected-version", 1, "--bake-seconds", 0)
    wait("the setting", lambda: fleet.json("account", "undo-log", neighbour.id)["days"] == 0)

    fleet.run("account", "move", account.id, "--to", target, "--wait", 0)
    advice = f"bulkhead account undo-log {account.id} --days 7"
    wait("the reason", lambda: advice in fleet.run("account", "moves").output)
    assert account.cell() != target
    fleet.run(*advice.split()[1:])
    wait("the move", lambda: account.cell() == target)
    account.assert_holds(alias("plain", then), bodies)


@blueprint(capacity={"inline_bytes": 110_000})
def test_small_objects_and_their_past_move_into_a_cell_at_its_inline_limit(fleet):
    account, neighbour = fleet.account("tenant"), fleet.account("neighbour")
    target = account.other_cell()
    if neighbour.cell() != target:
        fleet.run("account", "move", neighbour.id, "--to", target, *WAIT)
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"] == 7)
    account.bucket("plain")
    old, then = account.fill("plain", 3, size=10_000), moment()
    new = account.fill("plain", 3, size=10_000)
    neighbour.bucket("filler")
    neighbour.fill("filler", 7, size=16_000)

    fleet.run("account", "move", account.id, "--to", target, *WAIT)
    account.assert_holds("plain", new)
    account.assert_holds(alias("plain", then), old)
    inline = int(re.search(r"\nbulkhead_cell_inline_bytes\S* (\d+)", metrics(fleet, f"{target}-1"))[1])
    assert 110_000 <= inline < 130_000, inline


@pytest.mark.shared
def test_a_rewind_reports_a_bucket_whose_name_was_taken_in_another_cell_and_restores_the_rest(fleet):
    account = fleet.account("first-owner")
    other = fleet.account("second-owner")
    if account.cell() == other.cell():
        fleet.run("account", "move", account.id, "--to", account.other_cell(), *WAIT)
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"] == 7)
    account.bucket("contested")
    account.bucket("uncontested")
    account.fill("contested", 1)
    good = account.fill("uncontested", 1)
    then = moment()
    account.fill("uncontested", 1)
    account.s3.delete_object(Bucket="contested", Key="k0")
    account.s3.delete_bucket(Bucket="contested")
    wait("the release of the name", lambda: other.s3.create_bucket(Bucket="contested"))
    theirs = other.fill("contested", 1)

    report = fleet.fails("account", "rewind", account.id, "--at", then, "--yes")
    assert "bucket contested: the name now belongs to another account" in report, report
    fleet.run("account", "move", account.id, "--to", other.cell(), *WAIT)
    account.assert_holds("uncontested", good)
    other.assert_holds("contested", theirs)
