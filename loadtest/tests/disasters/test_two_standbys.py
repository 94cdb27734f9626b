"""A failover of an account whose two standbys are at different positions."""

from fleet import DEADLINE_SECONDS, FAR, NEAR, read, wait


def test_a_standby_that_is_ahead_of_the_one_that_took_over_keeps_its_writes(fleet):
    account = fleet.account("a")
    account.bucket("photos")
    home = account.cell()
    fleet.standby(account)
    fleet.run("cell", "stamp", "--name", "c4", "--blueprint", "dev", "--region", "ap-south")
    fleet.run("account", "regions", account.id, NEAR, FAR, "ap-south")
    fleet.run("account", "standby", "add", account.id, "--to", "c4", "--wait", DEADLINE_SECONDS)

    def ahead():
        return next(standby for standby in fleet.json("account", "standby") if standby["cell"] == "c4")

    fleet.nodes("kill", "c3")
    bodies = account.fill("photos", 1)
    wait("c4 to have the object", lambda: ahead().get("lag_changes") == 0)
    for cell in (home, "c4"):
        fleet.nodes("kill", cell)
    fleet.nodes("start", "c3")
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))
    wait("c3 to serve", lambda: read(account.s3, "photos", "k0") == "NoSuchKey")

    fleet.nodes("start", "c4")
    wait("the decision about c4", lambda: "has writes from cell" in str(ahead()) or ahead()["state"] == "following")
    assert ahead()["state"] != "following", "c4 was cleared and copied again"
    fleet.nodes("kill", "c3")
    wait("the second failover", lambda: fleet.run("account", "failover", account.id, "--to", "c4", "--force", "--yes"))
    account.assert_holds("photos", bodies)
