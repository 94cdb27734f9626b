"""Nodes of this build and of the last release form one cell."""

import os
import subprocess
import uuid
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError
from support.fleet import Fleet, read, wait
from support.minio_client import Mc
from support.policies import allow, policy
from support.processes import http_request, processes, wait_for_leader, wait_until_ready
from support.sessions import tenants
from support.signed_chunks import ChunkedUpload
from support.tools import REPOSITORY
from support.traffic import repeating

RELEASE = "769d0e0a"
BELOW_FLOOR = "0bfcaf21"


@pytest.fixture
def released_fleet(request, scratch):
    commit = getattr(request, "param", RELEASE)
    directory = subprocess.check_output([REPOSITORY / ".ci/earlier-build", commit], text=True).strip()
    fleet = Fleet(Path(directory, "debug"))
    fleet.env["BULKHEAD_BIN_DIR"] = fleet.programs
    request.addfinalizer(fleet.down)
    fleet.up({})
    return fleet


def switch_build(fleet, name, programs):
    """Stops the process first, because the control plane would restart a node with the fleet's build."""
    fleet.run("node", "stop", name)
    fleet.run("node", "switch", Path(fleet.data, "run"), name, programs)
    fleet.run("node", "start", name)


@pytest.mark.release
@pytest.mark.load
def test_cell_of_mixed_builds_loses_no_write_when_leaders_are_killed(released_fleet, programs):
    fleet = released_fleet
    account = fleet.account("mixed")
    account.bucket("data")
    nodes = processes(fleet, cell=account.cell())
    acknowledged = {}

    def write(size):
        key = uuid.uuid4().hex
        body = os.urandom(size)
        # A write may fail when its leader is killed.
        with suppress(BotoCoreError, ClientError):
            account.s3.put_object(Bucket="data", Key=key, Body=body)
            acknowledged[key] = body

    def wait_for_writes():
        count = len(acknowledged) + 40
        wait("more writes", lambda: len(acknowledged) >= count)

    def switch_and_kill_leader(node, build):
        switch_build(fleet, node.name, build)
        wait_until_ready(nodes)
        wait_for_writes()
        leader = wait_for_leader(nodes)
        fleet.run("node", "kill", leader.name)
        wait_for_writes()
        fleet.run("node", "start", leader.name)
        wait_until_ready(nodes)
        return len({row["argv"][0] for row in fleet.json("node", "list") if row.get("cell") == node.cell})

    with ExitStack() as writers:
        for size in (100, 1_000, 10_000, 40_000):
            writers.enter_context(repeating(lambda size=size: write(size)))
        steps = [(0, programs), (1, programs), (0, fleet.programs), (2, programs), (0, programs)]
        distinct_builds = [switch_and_kill_leader(nodes[number], build) for number, build in steps]

    assert distinct_builds == [2, 2, 2, 2, 1]
    account.assert_holds("data", acknowledged)
    print(f"read {len(acknowledged)} objects back")


@pytest.mark.release
@pytest.mark.parametrize("roles", [("cell", "router", "control-plane"), ("control-plane", "router", "cell")], ids="-".join)
def test_requests_between_cells_work_at_every_step_of_an_upgrade(released_fleet, programs, roles):
    fleet = released_fleet
    near, far = tenants(fleet)
    pairs = [(near, far, "far"), (far, near, "near")]
    for guest, owner, bucket in pairs:
        statement = allow("s3:*", f"arn:aws:s3:::{bucket}/*", Principal={"AWS": guest.id})
        owner.s3.put_bucket_policy(Bucket=bucket, Policy=policy(statement))

    def upload_in_both_directions():
        for guest, _, bucket in pairs:
            data = os.urandom(100_000)
            upload = ChunkedUpload(guest, f"/{bucket}/key", data)
            assert http_request(fleet.s3_address, "PUT", upload.path, headers=upload.headers, body=upload.body) == (200, "")
            assert read(guest.s3, bucket, "key") == data

    servers = processes(fleet)
    for server in (server for role in roles for server in servers if server.role == role):
        switch_build(fleet, server.name, programs)
        wait_until_ready(servers)
        for guest, _, _ in pairs:
            wait("the router to reach the cell", guest.s3.list_buckets)
        upload_in_both_directions()


@pytest.mark.release
@pytest.mark.parametrize("released_fleet", [BELOW_FLOOR], indirect=True)
def test_bucket_named_minio_survives_a_cold_start_and_a_move(released_fleet, programs):
    fleet = released_fleet
    account = fleet.account("owner")
    account.bucket("minio")
    bodies = {"health/live": b"alive", "admin/v3/info": b"info"}
    for key, body in bodies.items():
        account.s3.put_object(Bucket="minio", Key=key, Body=body)

    fleet.programs = fleet.env["BULKHEAD_BIN_DIR"] = os.path.abspath(programs)
    assert "stop all of it" in fleet.fails("rollout", "start", "--no-new-cell")
    fleet.run("dev", "down")
    fleet.up({})
    fleet.run("account", "move", account.id, "--to", account.other_cell())

    account.assert_holds("minio", bodies)
    assert http_request(fleet.s3_address, "GET", "/minio/health/live") == (200, "")
    assert "admin API" in Mc(account).fails("admin", "config", "set", "s3", "api", "cors=on")
    assert account.s3.list_objects_v2(Bucket="minio")["KeyCount"] == len(bodies)
