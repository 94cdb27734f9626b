"""Cells and accounts that are full."""

import pytest
from support.coded import MIB
from support.errors import error
from support.fleet import blueprint, moment, one_cell, wait
from support.signals import problems
from support.traffic import Writer


def wait_for_job(fleet, name):
    """Waits until every node of c1 has started and finished a step of the job."""
    starts = [set(), set(), set()]

    def has_run():
        for seen, node in zip(starts, fleet.json("cell", "jobs", "c1"), strict=True):
            seen.update(job["last_step"] for job in node["jobs"]["jobs"] if job["job"] == name)
        return all(len(seen) >= 3 for seen in starts)

    wait(f"the job {name}", has_run)


@one_cell
@blueprint(bytes=32 * MIB, objects=1000, accounts=10)
def test_copies_take_no_capacity_and_a_full_cell_is_an_outage(fleet, account):
    fleet.run("account", "quota", account.id, "--bytes", "none")
    account.bucket("data")
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"])
    bodies = account.fill("data", 2, 2 * MIB)
    before = moment()
    account.s3.delete_object(Bucket="data", Key="k0")
    for number in range(31):
        account.s3.copy_object(Bucket="data", Key=f"copy{number}", CopySource="data/k1")
    wait_for_job(fleet, "undo logs")
    fleet.run("account", "rewind", account.id, "--at", before, "--prefix", "k", "--bucket", "data", "--yes")
    account.assert_holds("data", bodies)

    account.fill("data", 14, 2 * MIB, "unique")
    # Overwriting a copy frees nothing.
    assert error(account.s3.put_object, Bucket="data", Key="copy0", Body=b"new") == "InsufficientStorage"
    writer = Writer(fleet.s3_url, account.key, "data/refused")

    def outage():
        assert writer.put() == "507 InsufficientStorage"
        return problems(fleet).get("cell-full")

    problem = wait("the outage", outage)
    assert problem["severity"] == "outage" and "InsufficientStorage" in problem["tenants"]
    assert "bulkhead cell replace c1" in problem["help"]
    assert not {"requests-fail", "headroom-low"} & set(problems(fleet))

    health = fleet.run("health", check=False)
    assert health.returncode == 2 and "Capacity: cell c1 is" in health.stdout

    account.s3.delete_object(Bucket="data", Key="unique0")
    wait("the recovery", lambda: writer.succeeds() and not {"cell-full", "requests-fail"} & set(problems(fleet)))


@pytest.mark.shared
def test_quota_counts_the_blobs_that_copied_ranges_keep(fleet, account):
    fleet.run("account", "quota", account.id, "--bytes", "8MiB")
    account.bucket("pinned")
    upload = {"Bucket": "pinned", "Key": "heads"}
    upload["UploadId"] = account.s3.create_multipart_upload(**upload)["UploadId"]
    body = account.fill("pinned", 1, 6 * MIB)["k0"]
    account.s3.upload_part_copy(**upload, PartNumber=1, CopySource="pinned/k0", CopySourceRange="bytes=0-99999")
    account.s3.delete_object(Bucket="pinned", Key="k0")
    assert error(account.s3.put_object, Bucket="pinned", Key="k0", Body=body) == "QuotaExceeded"

    account.s3.abort_multipart_upload(**upload)
    account.fill("pinned", 1, 6 * MIB)
