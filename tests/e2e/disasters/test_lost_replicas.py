"""The destination of a replication rule loses replicas."""


import pytest
from support.disasters import (
    back_up,
    write_off,
)
from support.errors import outcome
from support.fleet import read, wait
from support.identities import accounts_in_two_cells
from support.policies import allow, policy
from support.unsent import fail_over_without


def replicate_to(source, destination):
    source.bucket("data", versions=True)
    destination.bucket("mirror", versions=True)
    grant = allow("s3:Replicate*", "arn:aws:s3:::mirror/*", Principal={"AWS": source.id})
    destination.s3.put_bucket_policy(Bucket="mirror", Policy=policy(grant))
    source.replicate("data", "mirror")


def replicating_accounts(fleet):
    source, destination = accounts_in_two_cells(fleet)
    replicate_to(source, destination)
    return source, destination


def replication_status(source):
    return source.s3.head_object(Bucket="data", Key="k")["ReplicationStatus"]


def replicate_one(source):
    source.s3.put_object(Bucket="data", Key="k", Body=b"body")
    wait("the replica", lambda: replication_status(source) == "COMPLETED")


@pytest.mark.release
def test_lost_replica_that_may_not_enter_the_new_region_has_failed(fleet):
    source, destination = replicating_accounts(fleet)
    fleet.standby(destination)

    fail_over_without(fleet, destination, lambda: replicate_one(source))

    wait("the new status", lambda: replication_status(source) == "FAILED")


@pytest.mark.release
def test_bucket_that_a_failover_has_lost_keeps_its_name_and_its_replicas_have_failed(fleet):
    source, destination = accounts_in_two_cells(fleet)
    fleet.standby(destination)

    def create_and_fill():
        replicate_to(source, destination)
        replicate_one(source)

    fail_over_without(fleet, destination, create_and_fill)

    wait("the new status", lambda: replication_status(source) == "FAILED")
    assert outcome(source.s3.create_bucket, Bucket="mirror") == "BucketAlreadyExists"
    destination.bucket("mirror")


def test_replicas_that_a_restored_destination_lacks_are_sent_again(fleet):
    source, destination = replicating_accounts(fleet)
    source.s3.put_object(Bucket="data", Key="deleted", Body=b"old")
    wait("the first replica", lambda: read(destination.s3, "mirror", "deleted") == b"old")
    back_up(fleet, destination)
    source.s3.delete_object(Bucket="data", Key="deleted")
    wait("the delete marker", lambda: read(destination.s3, "mirror", "deleted") == "NoSuchKey")
    replicate_one(source)

    write_off(fleet, destination.cell())
    wait("the new status", lambda: replication_status(source) == "FAILED")
    fleet.run("backup", "restore", destination.id, "--yes")

    wait("the second delivery", lambda: read(destination.s3, "mirror", "k") == b"body")
    wait("the delete marker again", lambda: read(destination.s3, "mirror", "deleted") == "NoSuchKey")
