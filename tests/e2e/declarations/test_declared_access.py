"""A fleet file changes something only when the file has changed, and takes away the access that it omits."""

import signal
from pathlib import Path

import pytest
from support.declared_team import ALL_WAYS, SECRETS, Team, reported, signer
from support.errors import DENIED, error
from support.fleet import Account, read, wait

unstarted = pytest.mark.unstarted


@unstarted
def test_restart_undoes_no_revocation(server):
    team = Team(server)
    team.write(more='[settings]\nbake_seconds = 0\n"cell.compaction" = "gentle"')
    server.start("--file", team.file)
    team.fill()
    team.revoke_by_hand()
    server.run("setting", "set", "cell.compaction", "eager", "--bake-seconds", 0)

    server.stop(signal.SIGKILL)
    server.start("--file", team.file)
    team.assert_revocations_hold()
    assert "cell.compaction is eager" in reported(server)

    # An edit elsewhere in the file is applied, and leaves the revocations alone.
    team.write(more="buckets.added = {}")
    server.stop()
    server.start("--file", team.file)
    team.owner.s3.head_bucket(Bucket="added")
    team.assert_revocations_hold()

    server.stop()
    server.start("--file", team.file, "--overwrite")
    assert team.ways() == ALL_WAYS - {"key"}
    assert "secret of access key uploads was revoked" in reported(server)


def check_omissions(fleet, team):
    """`team.file` has been applied."""
    team.write(without=ALL_WAYS)
    assert "disable access key uploads" in fleet.run("apply", team.file, "--dry-run").stdout
    assert team.ways() == ALL_WAYS
    fleet.run("apply", team.file)
    team.wait_for(set())
    assert read(team.owner.s3, "photos", "drafts/a") == b"a"

    team.write()
    assert fleet.json("apply", team.file)["differences"] == []
    team.wait_for(ALL_WAYS)


@pytest.mark.load
def test_apply_on_three_hosts_undoes_no_revocation(hosts):
    team = Team(hosts)

    # In a fleet, new buckets block public access.
    team.write(without={"public bucket", "public prefix"}, more="buckets.photos = {}\nbuckets.site = {}")
    hosts.run("apply", team.file)
    for bucket in ("photos", "site"):
        wait("the bucket", lambda bucket=bucket: team.owner.s3.delete_public_access_block(Bucket=bucket))

    team.write()
    hosts.run("apply", team.file)
    team.fill()
    check_omissions(hosts, team)
    team.revoke_by_hand()

    # The record is in the fleet, so it does not matter where the file is applied.
    report = hosts.on("b").json("apply", team.file)
    assert report["changes"] == [] and len(report["differences"]) == 4
    team.assert_revocations_hold()

    hosts.run("apply", team.file, "--overwrite")
    team.wait_for(ALL_WAYS - {"key"})

    Path(hosts.dir, "uploads").write_text("a-third-secret")
    assert "The fleet matches" not in hosts.run("apply", team.file).stdout
    wait("the declared secret", signer(hosts, "uploads", "a-third-secret").s3.list_buckets)
    wait("the health report", lambda: not reported(hosts))


@unstarted
def test_omitted_access_is_disabled_and_can_return(server):
    team = Team(server)
    server.start("--file", team.file)
    team.fill()
    check_omissions(server, team)

    # A user's generated key goes with the user.
    team.write(more="users.job = {}")
    job = Account(server, server.json("apply", team.file)["user_keys"][0])
    wait("the key", job.client("sts").get_caller_identity)

    # A restart with the server's own, unchanged file does not undo what another file has taken away.
    other_file = Path(server.dir, "other.toml")
    team.write(without=ALL_WAYS)
    team.file.rename(other_file)
    team.write()
    server.run("apply", other_file)
    server.stop()
    server.start("--file", team.file)
    assert team.ways() == set()
    assert error(job.client("sts").get_caller_identity) == DENIED


@unstarted
def test_withdrawals_hold_however_the_file_is_applied(server):
    team = Team(server)
    team.write(without={"user"})
    server.start("--file", team.file)

    # `apply` grants, and a start takes away, while the account is suspended.
    team.write()
    server.run("apply", team.file)
    team.fill()
    server.run("account", "suspend", "team")
    team.write(without={"user", "key"})
    server.stop()
    server.start("--file", team.file)
    assert "the account is suspended" in reported(server)
    server.run("account", "resume", "team")
    wait("the account", team.owner.s3.list_buckets)
    team.wait_for({"public bucket", "public prefix"})

    # One of the disabled keys turns out to have leaked.
    server.run("key", "disable", "team", "uploads")
    team.write()
    assert "also disabled by hand" in server.json("apply", team.file)["differences"][0]
    team.wait_for(ALL_WAYS - {"key"})


@unstarted
def test_only_the_edits_of_an_export_are_applied(server):
    team = Team(server)
    server.start("--file", team.file)
    team.fill()
    iam = team.owner.client("iam")
    for name in ("leaver", "dropped"):
        iam.create_user(UserName=name)
    key = iam.create_access_key(UserName="dropped")["AccessKey"]
    dropped = signer(server, key["AccessKeyId"], key["SecretAccessKey"]).client("sts")
    wait("the key", dropped.get_caller_identity)

    exported = Path(server.dir, "exported.toml")
    exported.write_text(server.run("export").stdout.replace("[accounts.team.users.dropped]", "[accounts.team.buckets.added]"))
    team.revoke_by_hand()
    iam.delete_user(UserName="leaver")

    assert len(server.json("apply", exported)["changes"]) == 2
    assert server.json("apply", exported)["changes"] == []
    team.owner.s3.head_bucket(Bucket="added")
    assert team.ways() == set()
    wait("the disabled key", lambda: error(dropped.get_caller_identity) == DENIED)
    assert "leaver" not in [user["UserName"] for user in iam.list_users()["Users"]]


@unstarted
def test_without_a_record_differences_are_only_reported(server):
    team = Team(server)
    server.start("--file", team.file)
    team.fill()
    team.revoke_by_hand()
    team.owner.s3.delete_object(Bucket="photos", Key="drafts/a")
    team.owner.s3.delete_bucket(Bucket="photos")
    server.stop()

    Path(server.data, "control-plane").rename(Path(server.dir, "lost"))
    server.run("control-plane", "recover", "--from-cells")
    server.start("--file", team.file)
    team.assert_revocations_hold()
    assert error(team.owner.s3.head_bucket, Bucket="photos") == "404"

    # From now on, there is a record.
    reader = signer(server, "reader-key", SECRETS["reader-key"]).client("sts")
    reader.get_caller_identity()
    team.write(without={"user"})
    server.stop()
    server.start("--file", team.file)
    assert error(reader.get_caller_identity) == DENIED
