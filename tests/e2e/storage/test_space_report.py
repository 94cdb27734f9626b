"""`usage` and `health` show where the disk space is, and how much history is left."""

import os

from support.coded import MIB, Cell, coded
from support.fleet import blueprint, one_cell, wait
from support.storage import wait_for_space


def start_undo_log(fleet, account):
    account.bucket("data")
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"])


@one_cell
@blueprint(bytes=32 * MIB, objects=1000, accounts=10)
def test_usage_and_health_report_an_undo_log_that_was_shortened(fleet, account):
    def undo_log():
        return fleet.json("usage", account.id)["accounts"][0]["undo_log"]

    fleet.run("account", "quota", account.id, "--bytes", "none")
    start_undo_log(fleet, account)
    account.fill("data", 3, 2 * MIB)
    account.s3.delete_object(Bucket="data", Key="k0")
    assert len(wait_for_space(fleet, object_bytes=4 * MIB, undo_log_bytes=2 * MIB)) == 3
    assert not undo_log()["is_shortened"]

    for _ in range(20):
        account.s3.put_object(Bucket="data", Key="k1", Body=os.urandom(2 * MIB))
    wait("a shorter undo log", lambda: undo_log()["is_shortened"])
    assert "shortened for lack of space" in fleet.run("usage").stdout
    wait("the notice", lambda: "shortened the undo log of 1 account" in fleet.run("health", check=False).stdout)


@one_cell
@coded
def test_space_of_a_coded_cell_counts_shards(fleet, account):
    start_undo_log(fleet, account)
    account.fill("data", 3, 5 * MIB)
    account.s3.delete_object(Bucket="data", Key="k0")
    Cell(fleet, "c1").wait_for_shards_only(15 * MIB)
    # Each node has three of the nine shards, of which five hold the data.
    wait_for_space(fleet, object_bytes=6 * MIB, undo_log_bytes=3 * MIB)
