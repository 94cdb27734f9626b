"""Creates and merges writes that a cell had not sent when its account failed over."""

import json

from support.disasters import fetch_restrictions
from support.fleet import wait


def fail_over_without(fleet, account, write):
    """Calls `write` while the standby is down, and fails over. The first cell stays down."""
    home = account.cell()
    fleet.caught_up()
    fleet.nodes("kill", "c3")
    write()
    fleet.nodes("kill", home)
    fleet.nodes("start", "c3")
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))
    wait("the standby to serve", account.s3.list_buckets)
    return home


def fail_over_unnoticed(fleet, account, change):
    """Like `fail_over_without` for an account in c1, but the directory does not learn of the change either."""

    def change_and_kill():
        fleet.control_plane("stop")
        change()
        fleet.nodes("kill", "c1")
        fleet.control_plane("start")

    fail_over_without(fleet, account, change_and_kill)


def fail_over(fleet, account, cell):
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--to", cell, "--force", "--yes"))
    wait(f"{cell} to serve", account.s3.list_buckets)


def bring_back_first_cell(fleet):
    fleet.nodes("start", "c1")
    fleet.caught_up()


def force_failback(fleet, account):
    """Afterwards both cells are running, and no record has been destroyed."""
    fetch_restrictions(fleet, account)
    fleet.nodes("kill", "c3")
    fleet.nodes("start", "c1")
    fail_over(fleet, account, "c1")
    fleet.nodes("start", "c3")
    fleet.caught_up()


def merge(fleet, account, *more):
    """Returns why each skipped version was skipped."""
    done = fleet.run("account", "unsent", account.id, "--merge", "--json", *more, check=False)
    skipped = {one["key"]: one["skipped"] for one in json.loads(done.stdout)["versions"] if one["skipped"]}
    assert (done.returncode != 0) == bool(skipped), done.output
    return skipped
