"""A failover of an account that has another copy, which is ahead of the standby that takes over."""

from support.fleet import DEADLINE_SECONDS, FAR, NEAR, read, wait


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
    wait("the decision about c4", lambda: "never reached" in str(ahead()) or ahead()["state"] == "following")
    assert ahead()["state"] != "following", "c4 was cleared and copied again"
    fleet.nodes("kill", "c3")
    wait("the second failover", lambda: fleet.run("account", "failover", account.id, "--to", "c4", "--force", "--yes"))
    account.assert_holds("photos", bodies)


def test_the_target_of_a_move_that_is_ahead_of_the_standby_keeps_its_writes(fleet):
    account = fleet.account("a")
    account.bucket("photos")
    target, source = account.cell(), account.other_cell()
    fleet.run("account", "move", account.id, "--to", source)
    fleet.standby(account)
    fleet.nodes("kill", "c3")
    bodies = account.fill("photos", 1)
    move_back = ("account", "move", account.id, "--to", target)
    wait(
        "the kept copy to have the object",
        lambda: fleet.json(*move_back, "--dry-run")["progress"]["objects_copied"] == 1,
    )

    def has_aborted():
        fleet.run(*move_back, "--wait", 0, check=False)
        return not any(
            process["alive"] for process in fleet.json("node", "list") if process["name"] == "control-plane-1"
        )

    fleet.control_plane("kill")
    fleet.run("node", "start", "control-plane-1", env={"BULKHEAD_FAIL_POINT": "move-step:1"})
    wait("the control plane to abort in the move", has_aborted)
    for cell in (source, target):
        fleet.nodes("kill", cell)
    fleet.nodes("start", "c3")
    fleet.control_plane("start")
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--to", "c3", "--force", "--yes"))
    wait("c3 to serve", lambda: read(account.s3, "photos", "k0") == "NoSuchKey")

    def copies():
        return [copy for copy in fleet.json("account", "moves")["copies"] if copy["cell"] == target]

    fleet.nodes("start", target)
    wait("the decision about the target", lambda: not (found := copies()) or "never reached" in str(found))
    assert copies(), "the target's copy was deleted"
    fleet.nodes("kill", "c3")
    wait(
        "the second failover", lambda: fleet.run("account", "failover", account.id, "--to", target, "--force", "--yes")
    )
    account.assert_holds("photos", bodies)
