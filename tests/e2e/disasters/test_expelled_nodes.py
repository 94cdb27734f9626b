"""Nodes that a recovery of their cell has expelled start again with their index."""

import pytest
from support.disasters import health, recover_from_third_node, stop_third_node
from support.errors import DENIED, outcome
from support.fleet import DEADLINE_SECONDS, one_cell, wait
from support.identities import create_user
from support.policies import allow, policy
from support.unsent import merge

pytestmark = pytest.mark.release


def start_expelled_nodes(fleet, cell):
    fleet.run("node", "start", "--wait=0", f"{cell}-1", f"{cell}-2")
    wait("the expulsion", lambda: health(fleet).count("cannot rejoin") == 2)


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
    assert "writes that only this node has are missing" in health(fleet)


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
