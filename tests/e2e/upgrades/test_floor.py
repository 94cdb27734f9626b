"""A rollout starts from release 0.1.0 with a finished upgrade. Anything older upgrades by a cold start."""

import json
import os
import shutil
import subprocess
import uuid
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from support.fleet import Account, Fleet, wait
from support.stored import write_program_below_floor
from support.stored_fleet import StoredFleet
from support.tools import REPOSITORY
from support.traffic import repeating

RELEASE = os.environ.get("COMMIT", "769d0e0a")
QUICK = ("--no-new-cell", "--bake-seconds", 0, "--requests", 10)


@pytest.fixture
def released_programs():
    return Path(subprocess.check_output([REPOSITORY / ".ci/earlier-build", RELEASE], text=True).strip(), "debug")


def running_builds(fleet):
    return set(wait("the control plane", lambda: fleet.json("rollout", "status"))["builds"])


def own_build(programs):
    return json.loads(subprocess.check_output([f"{programs}/bulkhead", "about"]))["build"]


@contextmanager
def writing(account, bodies):
    """Writes objects of several sizes, and reads each back. Requests are repeated while the only router restarts."""

    def write(size):
        key = uuid.uuid4().hex
        body = os.urandom(size)
        wait("a write", lambda: account.s3.put_object(Bucket="data", Key=key, Body=body))
        bodies[key] = body
        assert wait("a read", lambda: account.s3.get_object(Bucket="data", Key=key)["Body"].read()) == body

    with ExitStack() as writers:
        for size in (100, 10_000, 40_000):
            writers.enter_context(repeating(lambda size=size: write(size)))
        yield


def test_cold_start_replaces_the_build_that_a_rollout_recorded(network, request, programs, monkeypatch):
    fleet = StoredFleet(programs, "0bfcaf21", monkeypatch)
    request.addfinalizer(fleet.down)

    old_build = Path(fleet.data, "builds/0.1.0+0123456789ab")
    write_program_below_floor(old_build)
    for file in Path(fleet.data, "run").glob("*.json"):
        record = json.loads(file.read_text())
        program = old_build / Path(record["argv"][0]).name
        if not program.exists():
            program.symlink_to("bulkhead")
        file.write_text(json.dumps(record | {"argv": [str(program), *record["argv"][1:]]}))

    fleet.start()
    assert running_builds(fleet) == {own_build(programs)}
    Account(fleet, fleet.contents["accounts"][0]).bucket("after-the-cold-start")


@pytest.mark.release
@pytest.mark.load
def test_rollout_from_the_last_release_and_its_rollback_lose_nothing(request, released_programs, programs):
    fleet = Fleet(released_programs)
    fleet.env["BULKHEAD_BIN_DIR"] = fleet.programs
    request.addfinalizer(fleet.down)
    fleet.up({})
    account = fleet.account("upgraded")
    account.bucket("data", versions=True)
    released_builds = running_builds(fleet)
    bodies = {}

    def use_transfers():
        fleet.run("account", "move", account.id, "--to", account.other_cell())
        fleet.run("backup", "start", account.id)

    fleet.backup_target()
    fleet.programs = os.path.abspath(programs)
    with writing(account, bodies):
        fleet.run("rollout", "start", *QUICK)
        assert running_builds(fleet) == {own_build(programs)}
        use_transfers()

        fleet.run("rollout", "rollback")
        assert running_builds(fleet) == released_builds
        use_transfers()

        fleet.run("rollout", "start", *QUICK, "--finish")
        assert running_builds(fleet) == {own_build(programs)}
        use_transfers()

    account.assert_holds("data", bodies)
    assert "cannot roll back" in fleet.fails("rollout", "rollback")
    print(f"read {len(bodies)} objects back")


@pytest.mark.release
def test_rollout_from_an_unfinished_upgrade_is_refused(released_programs, network, request, programs, scratch, monkeypatch):
    # On trial, the release keeps the formats of the older build that stored the fleet.
    on_trial = scratch / "on-trial-build"
    on_trial.mkdir()
    shutil.copy(released_programs / "bulkhead", on_trial)
    for role in ("cell", "router", "control-plane", "worker"):
        (on_trial / f"bulkhead-{role}").symlink_to("bulkhead")
    (on_trial / "on-trial").touch()

    fleet = StoredFleet(on_trial, "0bfcaf21", monkeypatch)
    fleet.env["BULKHEAD_BIN_DIR"] = fleet.programs
    request.addfinalizer(fleet.down)
    # Otherwise `dev up` would finish the upgrade.
    Path(fleet.data, "build").write_text(own_build(on_trial))
    fleet.start()

    fleet.programs = os.path.abspath(programs)
    refusal = fleet.fails("rollout", "start", *QUICK)
    assert "writes format 12" in refusal and "stop all of it" in refusal
    assert running_builds(fleet) == {own_build(on_trial)}
