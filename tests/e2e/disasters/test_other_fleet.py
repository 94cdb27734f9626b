"""A fleet uses the backup target of another one."""

import pytest
from support.disasters import back_up
from support.errors import OK, outcome
from support.fleet import one_cell, wait

pytestmark = [pytest.mark.release, one_cell]


def fleet_with_target_of(fleet):
    other = fleet.another()
    other.run("backup", "target", fleet.backups, "--key-file", fleet.backup_key, "--drill-days", 0)
    return other


@pytest.mark.parametrize("takes_over", [True, False])
def test_resumption_in_a_rehearsal_does_not_apply_to_the_next_restore(fleet, account, takes_over):
    fleet.run("account", "suspend", account.id)
    back_up(fleet, account)
    other = fleet_with_target_of(fleet)
    other.run("backup", "restore", account.id, "--yes")
    other.run("account", "resume", account.id)
    if takes_over:
        back_up(fleet, account)
        other.run("backup", "take-over", "--yes")
    other.purge(account)

    other.run("backup", "restore", account.id, "--yes")

    assert other.json("account", "show", account.id)["state"] == "suspended"


def test_bucket_names_are_reserved_before_their_account_is_restored(fleet, account):
    account.bucket("data")
    back_up(fleet, account)
    other = fleet_with_target_of(fleet)
    steps = set()

    def has_read_target():
        (node,) = other.json("control-plane", "jobs")
        steps.update(job["last_step"] for job in node["jobs"]["jobs"] if job["job"] == "restrictions in backups")
        return len(steps) >= 4

    wait("the controller", has_read_target)

    assert outcome(other.account("stranger").s3.create_bucket, Bucket="data") != OK
    other.run("backup", "restore", account.id, "--yes")
    account.on(other).assert_holds("data", {})
