"""Service while the control plane is down, and its recovery after a loss of data."""

import shutil
import uuid
from pathlib import Path

from support.fleet import dev_options, read, wait
from support.processes import processes, wait_for_leader, wait_until_ready
from support.traffic import Writer, uninterrupted_writes


def test_objects_are_served_without_a_control_plane(fleet, account):
    account.bucket("static")
    nodes = processes(fleet, cell=account.cell())
    # Without a control plane, a restarted router knows only the routes that it has saved.
    table = Path(fleet.data, "router-1", "routing.table")
    wait("the router to save its table", lambda: table.exists() and b"static" in table.read_bytes())
    fleet.control_plane("stop")

    for name in (wait_for_leader(nodes).name, "router-1"):
        fleet.run("node", "kill", name)
        fleet.run("node", "start", "--wait=0", name)
        writer = Writer(fleet.s3_url, account.key, f"static/{name}", size=10_000)
        wait(f"a write after the crash of {name}", writer.succeeds)
        assert read(account.s3, "static", name) == writer.body

    assert Writer(fleet.s3_url, account.key, "new-bucket", size=0).put().startswith("503")
    for command in ("account create --name x --email x@example.org", "cell stamp --name c9"):
        error = fleet.fails(*command.split())
        assert "the control plane at " in error and "cannot be reached" in error

    fleet.control_plane("start")
    wait_until_ready(processes(fleet))
    fleet.account("afterwards")


def start_control_plane(fleet):
    fleet.control_plane("start")
    wait("the directory to match the cells", lambda: fleet.json("control-plane", "recovery")["whole"])


def assert_bucket_name_is_taken(account, bucket):
    creation = Writer(account.fleet.s3_url, account.key, bucket, size=0)

    def definite_outcome():
        outcome = creation.put()
        return not outcome.endswith(("ServiceUnavailable", "InvalidAccessKeyId")) and outcome

    assert wait("the router to know the new account", definite_outcome) == "409 BucketAlreadyExists"


def assert_recovered(fleet, accounts, keys_by_bucket, label):
    placements = {row["account_id"]: row["cell"] for row in fleet.json("account", "list")}
    for account in accounts:
        assert placements[account.id] == account.key["cell"]
    assert [cell["state"] for cell in fleet.json("cell", "list")] == ["active"] * 3

    stranger = fleet.account(f"stranger-{label}")
    for bucket in keys_by_bucket:
        assert_bucket_name_is_taken(stranger, bucket)
    for bucket, key in keys_by_bucket.items():
        wait(f"a write to {bucket}", Writer(fleet.s3_url, key, f"{bucket}/{label}").succeeds)
    wait("a new bucket", lambda: accounts[-1].s3.create_bucket(Bucket=f"new-{label}"))


def assert_damaged_snapshots_are_refused(fleet, snapshot):
    intact = snapshot.read_bytes()
    damaged = snapshot.with_suffix(".damaged")
    for data, reason in [(intact[:-100], "truncated"), (intact[1:], "is not a snapshot"), (b"", "is not a snapshot")]:
        damaged.write_bytes(data)
        assert reason in fleet.fails("control-plane", "recover", damaged)


def test_lost_directory_is_recovered_without_interrupting_tenants(fleet, account, scratch):
    directory = Path(fleet.data, "control-plane")
    snapshot = scratch / "directory.snapshot"
    old_files = scratch / "old-files"

    with uninterrupted_writes(account):
        first = fleet.account("first")
        first.bucket("before-snapshot")
        fleet.run("control-plane", "backup", snapshot)
        fleet.control_plane("stop")
        shutil.copytree(directory, old_files, symlinks=True)
        start_control_plane(fleet)

        # Neither the snapshot nor the old files have any of these.
        second = fleet.account("second")
        second.bucket("second-account")
        first.bucket("after-snapshot")
        new_key = fleet.json("key", "create", first.id)
        fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev")
        keys_by_bucket = {"before-snapshot": first.key, "after-snapshot": new_key, "second-account": second.key}

        assert "the control plane is running" in fleet.fails("control-plane", "recover", snapshot)
        assert_damaged_snapshots_are_refused(fleet, snapshot)

        for label, source in [("snapshot", snapshot), ("cells", "--from-cells")]:
            fleet.lose_directory()
            assert "no control plane data found" in fleet.fails("node", "start", "control-plane-1")
            # `restore` is an alias of `recover`.
            recovery = fleet.json("control-plane", "recover", source)
            assert recovery["whole"] and recovery["conflicts"] == []
            assert_recovered(fleet, [first, second], keys_by_bucket, label)

        fleet.lose_directory()
        old_files.rename(directory)
        start_control_plane(fleet)
        assert_recovered(fleet, [first, second], keys_by_bucket, "old-files")


@dev_options("--control-planes", 3)
def test_control_plane_node_that_lost_its_data_is_replaced(fleet):
    assert "has no node 7" in fleet.fails("control-plane", "replace-node", 7, "--new", 8, "--az", "az-a", "--peer", fleet.s3_address)
    fleet.run("node", "kill", "control-plane-2")
    shutil.rmtree(Path(fleet.data, "control-plane-2"))
    fleet.fails("node", "start", "control-plane-2")

    fleet.run("control-plane", "replace-node", 2)
    wait_until_ready(processes(fleet))

    # With another node down, a majority needs the new one.
    fleet.run("node", "kill", "control-plane-1")
    wait("a new account", lambda: fleet.account(uuid.uuid4().hex))

    fleet.run("node", "kill", "control-plane-3")
    wait("the loss of the majority", lambda: "accounts         unknown" in fleet.run("status").stdout)
    fleet.run("node", "start", "--wait=0", "control-plane-1", "control-plane-3")
