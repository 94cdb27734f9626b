"""The destination of a replication rule loses replicas."""


import pytest
from support.disasters import (
    back_up,
    write_off,
)
from support.errors import outcome
from support.fleet import one_cell, read, wait
from support.identities import accounts_in_two_cells
from support.policies import allow, policy
from support.unsent import (
    bring_back_first_cell,
    fail_over_unnoticed,
    fail_over_without,
    merge,
)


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


def set_rules(source, **statuses):
    configuration = source.s3.get_bucket_replication(Bucket="data")["ReplicationConfiguration"]
    template = configuration["Rules"][0]
    configuration["Rules"] = [
        template | {"ID": name, "Priority": number, "Status": status, "Destination": {"Bucket": f"arn:aws:s3:::{name}"}}
        for number, (name, status) in enumerate(statuses.items())
    ]
    source.s3.put_bucket_replication(Bucket="data", ReplicationConfiguration=configuration)


def wait_for_replication(source, *keys):
    for key in keys:
        wait(key, lambda key=key: source.s3.head_object(Bucket="data", Key=key).get("ReplicationStatus") != "PENDING")


@pytest.mark.release
def test_versions_are_sent_again_only_to_their_own_destinations(fleet):
    source, destination = replicating_accounts(fleet)
    source.bucket("own", versions=True)
    back_up(fleet, destination)
    for key, statuses in [("early", {"mirror": "Enabled"}), ("secret", {"mirror": "Disabled", "own": "Enabled"})]:
        set_rules(source, **statuses)
        source.s3.put_object(Bucket="data", Key=key, Body=b"body")
        wait_for_replication(source, key)
    set_rules(source, mirror="Enabled", own="Enabled")

    write_off(fleet, destination.cell())
    fleet.run("backup", "restore", destination.id, "--yes")

    wait("the lost replica", lambda: read(destination.s3, "mirror", "early") == b"body")
    wait_for_replication(source, "early", "secret")
    assert [read(destination.s3, "mirror", "secret"), read(source.s3, "own", "early")] == ["NoSuchKey"] * 2


@pytest.mark.release
@one_cell
def test_merged_version_is_replicated_only_if_its_rule_was_enabled(fleet, account):
    replicate_to(account, account)
    fleet.standby(account)

    def write():
        account.s3.put_object(Bucket="data", Key="early", Body=b"body")
        set_rules(account, mirror="Disabled")
        account.s3.put_object(Bucket="data", Key="secret", Body=b"body")

    fail_over_unnoticed(fleet, account, write)
    bring_back_first_cell(fleet)
    set_rules(account, mirror="Enabled")
    fleet.run("account", "timers", account.id, "--confirm")

    assert merge(fleet, account) == {}

    wait_for_replication(account, "early", "secret")
    assert [read(account.s3, "mirror", key) for key in ("early", "secret")] == [b"body", "NoSuchKey"]
