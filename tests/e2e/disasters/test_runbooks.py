"""Runs the commands of docs/operators/disasters.md, step by step."""

import json
import re
import shutil
from pathlib import Path

from support.fleet import FAR, Account, compliance, read, wait
from support.storage import wait_for_copies
from support.tools import REPOSITORY

PAGE = REPOSITORY / "docs" / "operators" / "disasters.md"
ASK_FOR_CONFIRMATION = ("account failover", "cell recover", "cell write-off", "backup take-over")


class Runbook:
    """The numbered steps of one section. `names` replaces words of the examples."""

    def __init__(self, title, fleet, names):
        section = PAGE.read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
        steps = re.split(r"^\d+\. ", section, flags=re.MULTILINE)[1:]
        self.steps = [re.findall(r"^ +bulkhead (.*)$", step, flags=re.MULTILINE) for step in steps]
        self.fleet, self.names, self.done = fleet, names, set()

    def step(self, number, status=0):
        """Runs the commands of a step, and returns their output. Each must exit with `status`."""
        output = ""
        for command in self.steps[number - 1]:
            words = [self.names.get(word, word) for word in command.split()]
            done = self.fleet.run(*words, *(["--yes"] if command.startswith(ASK_FOR_CONFIRMATION) else []), check=False)
            assert done.returncode == status, f"step {number}: `{command}` exited with {done.returncode}: {done.output}"
            output += done.output
        self.done.add(number)
        return output

    def assert_finished(self):
        assert self.done == set(range(1, len(self.steps) + 1))


def wait_until_down(fleet, cell):
    wait(f"the outage of {cell}", lambda: "cell-down" in fleet.run("health", "--json", check=False).stdout)
    wait(f"{cell} to be down", lambda: fleet.json("cell", "show", cell).get("down"))


def accounts_in(fleet, cell, *names):
    """Creates accounts with three objects each in a bucket of their name. Returns each with its objects."""
    other = "c2" if cell == "c1" else "c1"
    fleet.run("cell", "close", other)
    accounts = [fleet.account(name) for name in names]
    fleet.run("cell", "open", other)
    for name, account in zip(names, accounts):
        account.bucket(name, lock=True)
    return [(account, account.fill(name, 3)) for name, account in zip(names, accounts)]


def test_cell_is_recovered_from_an_outdated_node_without_reviving_access_or_overwriting_newer_copies(fleet):
    (ahead, of_ahead), (idle, of_idle), (backed, of_backed) = accounts_in(fleet, "c1", "ahead", "idle", "backed")
    revoked = Account(fleet, fleet.json("key", "create", backed.id) | {"account_id": backed.id})
    fleet.standby(ahead)
    fleet.standby(idle)
    fleet.backup_target()
    fleet.run("backup", "start", backed.id)
    assert "needs no recovery" in fleet.fails("cell", "recover", "c1", "--yes")
    for account in (idle, backed):
        wait_for_copies(fleet, account, 9)

    # The survivor misses the following changes.
    fleet.run("node", "stop", "c1-3")
    of_ahead |= ahead.fill("ahead", 1, prefix="late")
    late = backed.fill("backed", 1, prefix="late")
    fleet.run("backup", "start", backed.id)
    fleet.run("key", "delete", backed.id, revoked.key["access_key_id"])
    fleet.run("account", "suspend", backed.id)
    [(new, _)] = accounts_in(fleet, "c1", "new")
    fleet.caught_up()
    fleet.run("node", "kill", "c1-1", "c1-2")
    fleet.run("node", "start", "c1-3")
    wait_until_down(fleet, "c1")

    runbook = Runbook("A cell is lost", fleet, {"team-a": backed.id})
    runbook.step(1, status=2)
    wait("the warning", lambda: "never rejoin the cell: c1-1 c1-2" in fleet.fails("cell", "recover", "c1"))
    report = runbook.step(2, status=1)
    assert f"{ahead.id} is out of service" in report and f"{backed.id} has a backup" in report
    wait("health", lambda: "cell recover c1" in fleet.fails("health"))
    wait("the router", lambda: read(backed.s3, "backed", "k0") == "AccessDenied")
    fleet.run("account", "resume", backed.id)
    backed.assert_holds("backed", of_backed)
    assert read(backed.s3, "backed", "late0") == "NoSuchKey"
    assert read(revoked.s3, "backed", "k0") == "InvalidAccessKeyId"
    assert len(fleet.json("key", "list", backed.id)) == 1
    new = Account(fleet, fleet.json("key", "create", new.id) | {"account_id": new.id})
    wait("the bucket's name", lambda: new.s3.create_bucket(Bucket="new"))

    # Usage records may have put the other standby ahead too.
    for blocked in json.loads(fleet.fails("cell", "recover", "c1", "--json"))["blocked"]:
        fleet.run("account", "failover", blocked["account_id"], "--to", "c3", "--force")
    runbook.step(2)

    # The old majority returns with all its data.
    fleet.run("node", "start", "c1-1", "c1-2")
    wait("their writes", lambda: fleet.fails("health").count("its writes have been saved") == 2)
    runbook.step(3)
    runbook.step(4)
    fleet.run("backup", "restore", backed.id, "--bucket", "backed", "--key", "late0")
    runbook.step(5)
    runbook.assert_finished()

    fleet.run("node", "stop", "c1-3")
    ahead.assert_holds("ahead", of_ahead)
    idle.assert_holds("idle", of_idle | idle.fill("idle", 1, prefix="last"))
    backed.assert_holds("backed", of_backed | late)
    fleet.caught_up()


def test_the_runbook_for_a_lost_cell_brings_back_every_protected_account(fleet):
    (standby, of_standby), (backed, of_backed), (bare, _) = accounts_in(fleet, "c1", "standby", "backed", "bare")
    fleet.standby(standby)
    fleet.backup_target()
    fleet.run("backup", "start", backed.id)
    fleet.caught_up()
    fleet.nodes("kill", "c1")
    for data in Path(fleet.data, "cells", "c1").glob("*/data"):
        shutil.rmtree(data)
    wait_until_down(fleet, "c1")

    assert "write the cell off" in Runbook("A cell is lost", fleet, {}).step(2, status=1)
    runbook = Runbook("No index has survived", fleet, {"team-a": backed.id})
    assert "account failover" in runbook.step(1, status=2)
    assert bare.id in runbook.step(2, status=1)
    standby.assert_holds("standby", of_standby)
    runbook.step(3)
    runbook.step(4)
    assert bare.id in runbook.step(5, status=1)
    backed.assert_holds("backed", of_backed)
    written_off = runbook.step(6)
    assert bare.id in written_off and backed.id in written_off and standby.id not in written_off
    runbook.step(7)
    runbook.step(8)
    runbook.assert_finished()
    wait("a healthy fleet", lambda: fleet.run("health"))


def test_the_runbook_for_a_lost_region_loses_no_acknowledged_write_once_the_region_returns(fleet):
    [(account, bodies)] = accounts_in(fleet, "c1", "photos")
    fleet.standby(account)
    fleet.caught_up()
    fleet.nodes("stop", "c3")
    account.s3.put_object(Bucket="photos", Key="unsent", Body=b"locked", **compliance())
    for cell in ("c1", "c2"):
        fleet.nodes("kill", cell)
    fleet.nodes("start", "c3")
    wait_until_down(fleet, "c1")
    wait("c3 to serve", lambda: not fleet.json("cell", "show", "c3").get("down"))

    runbook = Runbook("A region is lost", fleet, {"team-a": account.id})
    runbook.step(1, status=2)
    # The account that `dev up` creates has no standby.
    assert account.id in runbook.step(2, status=1)
    account.assert_holds("photos", bodies)
    assert read(account.s3, "photos", "unsent") == "NoSuchKey"
    bodies |= account.fill("photos", 1, prefix=FAR)
    runbook.step(3)
    for cell in ("c1", "c2"):
        fleet.nodes("start", cell)
    fleet.caught_up()
    assert "following" in runbook.step(4)
    assert "photos" in runbook.step(5)
    runbook.step(6)
    runbook.assert_finished()
    assert account.cell() == "c1"
    account.assert_holds("photos", bodies | {"unsent": b"locked"})
    assert account.s3.head_object(Bucket="photos", Key="unsent")["ObjectLockMode"] == "COMPLIANCE"


def test_the_runbook_for_a_lost_fleet_rebuilds_it_from_the_backups(fleet):
    accounts = {name: accounts_in(fleet, cell, name)[0] for name, cell in (("first", "c1"), ("second", "c2"))}
    fleet.backup_target()
    for account, _ in accounts.values():
        fleet.run("backup", "start", account.id)
    fleet.run("dev", "down")
    shutil.rmtree(fleet.data)

    new = fleet.another()
    runbook = Runbook(
        "Everything is lost", new, {"/var/backups/bulkhead/accounts": fleet.backups, "backup.key": fleet.backup_key}
    )
    restored = runbook.step(1)
    for name, (account, bodies) in accounts.items():
        assert account.id in restored
        account.on(new).assert_holds(name, bodies)
    runbook.step(2)
    runbook.step(3)
    wait("a healthy fleet", lambda: new.run("health"))
    runbook.assert_finished()
