"""Nodes that a recovery of their cell has expelled start again with their index."""

import shutil
from pathlib import Path

import pytest
from support.coded import MIB, coded
from support.disasters import (
    health,
    recover_from_third_node,
    stop_third_node,
    write_off,
)
from support.errors import DENIED, outcome
from support.fleet import DEADLINE_SECONDS, one_cell, wait
from support.identities import create_user
from support.policies import allow, policy
from support.processes import processes
from support.unsent import merge

pytestmark = pytest.mark.release


def start_expelled_nodes(fleet, cell):
    fleet.run("node", "start", "--wait=0", f"{cell}-1", f"{cell}-2")
    wait("the expulsion", lambda: health(fleet).count("cannot rejoin") == 2)


def unsent_keys(fleet, account):
    return sorted(version["key"] for version in fleet.json("account", "unsent", account.id)["kept"])


@one_cell
def test_revocation_that_only_expelled_nodes_have_applies_when_they_start(fleet, account):
    leaver = create_user(account, "leaver", policy(allow()))
    colleague = create_user(account, "colleague", policy(allow()))
    stop_third_node(fleet, "c1")
    fleet.control_plane("stop")
    wait("the revocation", lambda: account.client("iam").delete_user_policy(UserName="leaver", PolicyName="own"))
    account.client("iam").create_user(UserName="later")
    fleet.run("node", "kill", "c1-1", "c1-2")
    fleet.control_plane("start")
    recover_from_third_node(fleet, "c1")
    wait("the outdated access", leaver.s3.list_buckets)

    start_expelled_nodes(fleet, "c1")

    wait("the revocation", lambda: outcome(leaver.s3.list_buckets) == DENIED)
    colleague.s3.list_buckets()


@one_cell
def test_writes_that_only_expelled_nodes_have_are_saved_while_the_cell_serves(fleet, account):
    account.bucket("data")
    bodies = account.fill("data", 1, prefix="old")
    stop_third_node(fleet, "c1")
    lost = account.fill("data", 2, prefix="large") | account.fill("data", 2, size=100, prefix="small")
    fleet.run("node", "kill", "c1-1", "c1-2")
    recover_from_third_node(fleet, "c1")
    bodies |= wait("a write", lambda: account.fill("data", 1, size=100, prefix="later"))
    assert sorted(one["Key"] for one in account.s3.list_objects_v2(Bucket="data")["Contents"]) == sorted(bodies)

    start_expelled_nodes(fleet, "c1")

    wait("the saved writes", lambda: health(fleet).count("its writes have been saved") == 2)
    wait("the advice", lambda: f"account unsent {account.id}" in health(fleet))
    assert unsent_keys(fleet, account) == sorted(lost)
    fleet.run("node", "replace", "c1-1", "c1-2", "--lost")
    assert merge(fleet, account) == {}
    account.assert_holds("data", bodies | lost)


@one_cell
def test_expelled_node_is_kept_while_a_write_lacks_its_body(fleet, account):
    account.bucket("data")
    stop_third_node(fleet, "c1")
    lost = account.fill("data", 1, prefix="large") | account.fill("data", 1, size=100, prefix="small")
    fleet.run("node", "kill", "c1-1", "c1-2")
    recover_from_third_node(fleet, "c1")
    assert "Start the node to save them" in fleet.fails("node", "replace", "c1-1")
    assert "Start the node to save them" in fleet.fails("cell", "retire", "c1", "--yes")
    for extent in Path(fleet.data, "cells", "c1", "1").rglob("*.extent"):
        extent.unlink()

    fleet.run("node", "start", "--wait=0", "c1-1")

    wait("the report", lambda: "1 write could not be copied yet; the first is data/large0" in health(fleet))
    assert unsent_keys(fleet, account) == ["small0"]
    assert "expelled node c1-1" in fleet.run("account", "unsent", account.id).stdout
    assert "have not been saved" in fleet.fails("node", "replace", "c1-1", "--lost")

    fleet.run("node", "start", "--wait=0", "c1-2")

    wait("the saved writes", lambda: health(fleet).count("its writes have been saved") == 2)
    assert merge(fleet, account) == {}
    account.assert_holds("data", lost)


@one_cell
def test_expelled_node_is_kept_while_its_index_disk_is_unmounted(fleet, account):
    account.bucket("data")
    stop_third_node(fleet, "c1")
    lost = account.fill("data", 1, size=100)
    fleet.run("node", "kill", "c1-1", "c1-2")
    recover_from_third_node(fleet, "c1")
    disks = Path(fleet.data, "cells", "c1", "1")
    index = next(path for path in disks.rglob("index") if path.is_dir())
    unmounted = index.rename(Path(fleet.dir, "unmounted"))

    fleet.run("node", "start", "--wait=0", "c1-1")

    wait("the advice", lambda: "has started without its index" in health(fleet))
    assert "mount it" in fleet.fails("node", "replace", "c1-1")
    assert "mount it" in fleet.fails("cell", "retire", "c1", "--yes")

    fleet.run("node", "kill", "c1-1")
    shutil.rmtree(index)
    unmounted.rename(index)
    start_expelled_nodes(fleet, "c1")
    wait("the saved writes", lambda: health(fleet).count("its writes have been saved") == 2)
    assert merge(fleet, account) == {}
    account.assert_holds("data", lost)


def test_writes_are_saved_again_if_a_failover_loses_them(fleet):
    account = fleet.account("a")
    account.bucket("data")
    fleet.standby(account)
    fleet.caught_up()
    home = account.cell()
    fleet.nodes("kill", "c3")
    stop_third_node(fleet, home)
    lost = account.fill("data", 1, size=100)
    fleet.run("node", "kill", f"{home}-1", f"{home}-2")
    fleet.nodes("start", "c3")
    recover_from_third_node(fleet, home)
    fleet.caught_up()
    fleet.nodes("kill", "c3")
    start_expelled_nodes(fleet, home)
    wait("the saved writes", lambda: health(fleet).count("its writes have been saved") == 2)

    fleet.run("node", "kill", f"{home}-3")
    fleet.nodes("start", "c3")
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))

    wait("the second search", lambda: unsent_keys(fleet, account) == sorted(lost))


def test_expelled_nodes_are_kept_if_the_cell_that_received_their_writes_is_written_off(fleet, account):
    home, other = account.cell(), account.other_cell()
    account.bucket("data")
    stop_third_node(fleet, home)
    account.fill("data", 1, size=100)
    fleet.run("node", "kill", f"{home}-1", f"{home}-2")
    recover_from_third_node(fleet, home)
    wait("the move", lambda: fleet.run("account", "move", account.id, "--to", other, "--wait", DEADLINE_SECONDS))
    fleet.run("account", "moves", "release", account.id, "--force", "--yes")
    start_expelled_nodes(fleet, home)
    wait("the saved writes", lambda: health(fleet).count("its writes have been saved") == 2)

    write_off(fleet, other)

    assert "have not been saved" in fleet.fails("node", "replace", f"{home}-1")


def test_standby_copy_on_expelled_nodes_is_searched_after_a_failover(fleet):
    account = fleet.account("a")
    account.bucket("data")
    fleet.standby(account)
    fleet.caught_up()
    stop_third_node(fleet, "c3")
    lost = account.fill("data", 1, size=100)
    fleet.caught_up()
    fleet.nodes("kill", account.cell())
    fleet.run("node", "kill", "c3-1", "c3-2")
    recover_from_third_node(fleet, "c3")
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))

    start_expelled_nodes(fleet, "c3")

    wait("the saved writes", lambda: health(fleet).count("its writes have been saved") == 2)
    assert unsent_keys(fleet, account) == sorted(lost)


@one_cell
def test_last_write_is_saved_from_a_follower_alone(fleet, account):
    account.bucket("data")
    stop_third_node(fleet, "c1")
    wait("a leader", lambda: account.fill("data", 1, size=100, prefix="first"))
    [first] = processes(fleet, name="c1-1")
    follower = "c1-2" if first.admin("GET", "status")["leader"] == 1 else "c1-1"
    lost = account.fill("data", 1, size=100, prefix="last")
    fleet.run("node", "kill", "c1-1", "c1-2")
    recover_from_third_node(fleet, "c1")

    fleet.run("node", "start", "--wait=0", follower)

    wait("the saved writes", lambda: "its writes have been saved" in health(fleet))
    assert "may have chunks of the unsaved writes" in fleet.fails("node", "replace", follower)
    assert merge(fleet, account) == {}
    account.assert_holds("data", lost)


@one_cell
@coded
def test_object_and_message_of_a_coded_cell_are_saved_without_a_worker(fleet, account):
    sqs = account.client("sqs")
    queue = sqs.create_queue(QueueName="jobs")["QueueUrl"]
    account.bucket("data")
    stop_third_node(fleet, "c1")
    lost = account.fill("data", 1, size=2 * MIB)
    sqs.send_message(QueueUrl=queue, MessageBody="lost")
    fleet.run("node", "kill", "c1-1", "c1-2", "worker-1")
    recover_from_third_node(fleet, "c1")

    start_expelled_nodes(fleet, "c1")

    wait("the saved writes", lambda: health(fleet).count("its writes have been saved") == 2)
    messages = sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10)["Messages"]
    assert [message["Body"] for message in messages] == ["lost"]
    assert merge(fleet, account) == {}
    account.assert_holds("data", lost)


def test_account_is_copied_out_of_expelled_nodes_if_the_recovered_node_is_lost(fleet, account):
    home, other = account.cell(), account.other_cell()
    account.bucket("data")
    bodies = account.fill("data", 2)
    stop_third_node(fleet, home)
    fleet.run("node", "kill", f"{home}-1", f"{home}-2")
    recover_from_third_node(fleet, home)
    later = wait("a write", lambda: account.fill("data", 1, size=100, prefix="later"))
    start_expelled_nodes(fleet, home)
    fleet.run("node", "kill", f"{home}-3")

    wait("the write-off", lambda: fleet.run("cell", "write-off", home, "--yes", "--wait", 0))

    wait("the advice", lambda: f"account standby add {account.id}" in health(fleet))
    fleet.run("account", "standby", "add", account.id, "--to", other, "--wait", DEADLINE_SECONDS)
    fleet.run("account", "failover", account.id, "--to", other, "--force", "--yes")
    account.assert_holds("data", bodies)

    wait("the end of the search", lambda: "only the data of its expelled nodes" in health(fleet))
    fleet.run("node", "start", "--wait=0", f"{home}-3")
    wait("the later write", lambda: f"account unsent {account.id}" in health(fleet))
    wait("the merge", lambda: merge(fleet, account) == {})
    account.assert_holds("data", later)


@one_cell
def test_recovery_starts_although_the_survivor_has_not_noticed_the_loss(fleet, account):
    fleet.run("node", "kill", "c1-1", "c1-2")

    fleet.run("cell", "recover", "c1", "--yes", "--wait", DEADLINE_SECONDS)

    wait("the account", account.s3.list_buckets)
