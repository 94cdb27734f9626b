"""The backups of a purged account expire, and no others do."""

from pathlib import Path

import pytest
from support.disasters import back_up
from support.fleet import wait
from support.standalone import Server


def restart_days_later(server, days):
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    if not library:
        pytest.skip("libfaketime is not installed")
    server.stop()
    server.env = {"LD_PRELOAD": str(library), "FAKETIME": f"+{days}d", "DONT_FAKE_MONOTONIC": "1"}
    server.start()


def expiry_times(server):
    return {stored["account_id"]: stored.get("expires_at") for stored in server.json("backup", "list", "--stored")}


def test_only_the_backups_of_accounts_that_the_owner_has_purged_expire(server):
    purged, restored, lost, rehearsed = accounts = [server.account(name) for name in ("purged", "restored", "lost", "rehearsed")]
    for account in accounts:
        account.bucket(f"data-{account.id}")
        back_up(server, account)
    server.stop()

    # The new server purges its own root account and a test copy, and never restores `lost`.
    new = Server(server.programs)
    server.others.append(new)
    new.start()
    new.run("backup", "target", server.backups, "--key-file", server.backup_key, "--drill-days", 0)
    new.purge(new.root())
    for account in (purged, restored, rehearsed):
        new.run("backup", "restore", account.id, "--yes")
    new.purge(rehearsed)
    new.run("backup", "take-over", "--yes")
    new.purge(restored)
    new.purge(purged)
    assert {account for account, time in expiry_times(new).items() if time} == {purged.id, restored.id}
    new.run("backup", "restore", restored.id, "--yes")

    listing = new.run("backup", "list", "--stored").stdout
    assert f"({purged.id}) was purged. Its backups expire at" in listing
    assert f"are kept until you run `bulkhead backup remove {rehearsed.id}`" in listing

    restart_days_later(new, 31)
    assert expiry_times(new)[purged.id], "nothing expires by an unconfirmed clock"
    new.run("clock", "confirm")
    # Expired backups are looked for at each start, and otherwise seldom.
    restart_days_later(new, 31)

    wait("the expiry", lambda: not Path(server.backups, purged.id).exists())
    assert expiry_times(new) == dict.fromkeys([restored.id, lost.id, rehearsed.id])
