"""restic and pgBackRest."""

import json
from functools import partial
from pathlib import Path

import pytest
from support.files import MIB, checksums, write_file, write_tree
from support.fleet import dev_options, one_cell
from support.tools import require


def init_restic(account, bucket):
    """Creates a repository, and returns a function that runs restic on it."""
    env = {"RESTIC_REPOSITORY": f"s3:{account.fleet.s3_url}/{bucket}", "RESTIC_PASSWORD": "test"}
    restic = partial(account.run, "restic", "--no-cache", env=env)
    restic("init")
    return restic


# In CI, the guide to clients backs up and restores with restic.
@pytest.mark.release
@pytest.mark.shared
@pytest.mark.any_endpoint
@pytest.mark.any_fleet
def test_restic_backs_up_checks_and_restores(account, scratch):
    source = write_tree(scratch / "source", 300)
    write_file(source / "large", 30 * MIB)
    restic = init_restic(account, "restic-repository")

    restic("backup", source)
    restic("check", "--read-data")
    restic("restore", "latest", "--target", scratch / "restored")
    assert checksums(scratch / "restored" / source.relative_to("/")) == checksums(source)

    write_file(source / "one more", 5000)
    restic("backup", source)
    first, second = json.loads(restic("snapshots", "--json").stdout)
    assert "one more" in restic("diff", first["id"], second["id"]).stdout

    restic("forget", "--prune", "--keep-last", 1)
    restic("check", "--read-data")


@pytest.mark.shared
@pytest.mark.any_endpoint
@pytest.mark.any_fleet
def test_restic_prunes_in_a_bucket_with_default_retention(account, scratch):
    """restic deletes its lock files and old packs by adding delete markers."""
    account.bucket("restic-locked", lock=True)
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
    account.s3.put_object_lock_configuration(Bucket="restic-locked", ObjectLockConfiguration=lock)
    restic = init_restic(account, "restic-locked")
    for size in (100_000, 200_000):
        write_file(scratch / "source/file", size)
        restic("backup", scratch / "source")

    restic("forget", "--prune", "--keep-last", 1)
    restic("check", "--read-data")
    assert restic("list", "locks").stdout == ""


@one_cell
@dev_options("--tls")
@pytest.mark.release
def test_pgbackrest_backs_up_and_restores_over_tls(fleet, account):
    require("pgbackrest")
    if not Path("/usr/lib/postgresql").exists():
        pytest.skip("PostgreSQL is not installed")
    account.bucket("pgbackrest")
    port = fleet.addresses("router-1")["s3-tls"].rpartition(":")[2]

    account.run("bash", Path(__file__).with_name("pgbackrest.sh"), port, f"{fleet.data}/tls/s3-ca.crt", "pgbackrest")
