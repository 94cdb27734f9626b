"""Creates and merges writes that a cell had not sent when its account failed over."""

import json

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


def merge(fleet, account, *more):
    """Returns why each skipped version was skipped."""
    done = fleet.run("account", "unsent", account.id, "--merge", "--json", *more, check=False)
    skipped = {one["key"]: one["skipped"] for one in json.loads(done.stdout)["versions"] if one["skipped"]}
    assert (done.returncode != 0) == bool(skipped), done.output
    return skipped
