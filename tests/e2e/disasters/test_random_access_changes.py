"""After a recovery, no request succeeds that would fail if nothing had been lost.

Each account gets random changes of its policies, members, tags, ACLs and keys. ACCESS_SEEDS=FIRST:END selects other ones.
"""

import json
import os
import random

import pytest
from support.access_changes import Changes
from support.access_tenant import Tenant
from support.disasters import (
    back_up,
    fetch_restrictions,
    lose_majority,
    rewind_target,
    stop_third_node,
    wait_for_log,
    write_off,
)
from support.fleet import one_cell, wait
from support.unsent import fail_over

pytestmark = [pytest.mark.release, one_cell]
SEEDS = range(*map(int, os.environ.get("ACCESS_SEEDS", "0:12").split(":")))


class History:
    """Changes an account and, if there is one, a twin that never loses a change."""

    def __init__(self, seed, partner, account, twin=None):
        self.seed = seed
        self.random = random.Random(seed)
        self.changes = Changes(self.random)
        self.log = []
        self.tenant = Tenant(account, partner)
        self.twin = twin and Tenant(twin, partner)
        self.account = account
        self.apply("setup", self.changes.first() + [self.changes.next() for _ in range(3)])

    def change(self, phase, most=6):
        self.apply(phase, [self.changes.next() for _ in range(self.random.randint(2, most))])

    def apply(self, phase, changes):
        self.log.append(phase)
        for change in changes:
            label = len(self.log)
            if self.tenant.apply(change, label):
                is_in_twin = not self.twin or self.twin.apply(change, label)
                self.log.append(change if is_in_twin else ["not in the twin", *change])

    def excess(self, expected):
        """Describes the requests that succeed although they are not expected to."""
        wait("the account", self.account.s3.list_buckets)
        # The twin may have refused to create a key.
        known = (self.twin or self.tenant).credentials
        found = {(who, what) for who, what in self.tenant.allowed() if who in known}
        self.has_access = bool(found)
        changes = "\n".join(f"  {json.dumps(change)}" for change in self.log)
        return [f"seed {self.seed} allows {sorted(found - expected)} after\n{changes}"] if found - expected else []


def accounts(fleet, name):
    return [fleet.account(f"{name}-{seed}") for seed in SEEDS]


def histories(fleet):
    partner = fleet.account("partner")
    return [History(seed, partner, account) for seed, account in zip(SEEDS, accounts(fleet, "tenant"))]


def check(everyone, expected):
    failures = [failure for history, allowed in zip(everyone, expected) for failure in history.excess(allowed)]
    assert not failures, "\n".join(failures)
    assert any(history.has_access for history in everyone)


def test_rewinds_give_no_access_back(fleet):
    everyone = histories(fleet)
    targets = []

    for _ in range(3):
        targets.append(rewind_target(fleet, everyone[-1].account))
        for history in everyone:
            history.change(f"after target {len(targets) - 1}")
        wait_for_log(fleet, "c1")
        expected = [history.tenant.allowed() for history in everyone]

        for history in everyone:
            target = history.random.randrange(len(targets))
            history.log.append(f"rewind to target {target}")
            fleet.run("account", "rewind", history.account.id, "--at", targets[target], "--yes")
        wait_for_log(fleet, "c1")
        check(everyone, expected)


def test_cell_recovery_gives_no_access_back(fleet):
    everyone = histories(fleet)
    stop_third_node(fleet, "c1")
    for history in everyone:
        history.change("lost", 10)
        fetch_restrictions(fleet, history.account)
    expected = [history.tenant.allowed() for history in everyone]

    lose_majority(fleet, everyone[0].account)

    check(everyone, expected)


def test_restore_gives_no_access_back(fleet):
    everyone = histories(fleet)
    fleet.run("cell", "stamp", "--name", "c2", "--blueprint", "dev")
    for history in everyone:
        back_up(fleet, history.account)
        history.change("lost", 10)
        fetch_restrictions(fleet, history.account)
    expected = [history.tenant.allowed() for history in everyone]

    write_off(fleet, "c1")
    for history in everyone:
        fleet.run("backup", "restore", history.account.id, "--yes")

    check(everyone, expected)


def serve_from(fleet, everyone, cell):
    fleet.nodes("start", cell)
    for history in everyone:
        fail_over(fleet, history.account, cell)
        history.change(f"after the failover to {cell}", 4)
        fetch_restrictions(fleet, history.account)


@pytest.mark.parametrize("failbacks", [(False, True, False), (True, False, True)], ids=["old cell returns", "forced failback"])
def test_changes_in_two_cells_give_no_more_access_than_in_one(fleet, failbacks):
    tenants = accounts(fleet, "tenant")
    fleet.run("cell", "stamp", "--name", "c2", "--blueprint", "dev")
    fleet.run("cell", "close", "c1")
    partner = fleet.account("partner")
    twins = accounts(fleet, "twin")
    fleet.run("cell", "open", "c1")
    for account in tenants:
        fleet.standby(account)
    everyone = [History(seed, partner, account, twin) for seed, account, twin in zip(SEEDS, tenants, twins)]
    fleet.caught_up()
    home, standby = "c1", "c3"

    for is_forced_back in failbacks:
        fleet.nodes("kill", standby)
        fleet.control_plane("stop")
        for history in everyone:
            history.change(f"unsent in {home}")
        fleet.nodes("kill", home)
        fleet.control_plane("start")
        serve_from(fleet, everyone, standby)

        if is_forced_back:
            fleet.nodes("kill", standby)
            serve_from(fleet, everyone, home)
        else:
            home, standby = standby, home
        fleet.nodes("start", standby)
        fleet.caught_up()

        wait_for_log(fleet, home)
        check(everyone, [history.twin.allowed() for history in everyone])
