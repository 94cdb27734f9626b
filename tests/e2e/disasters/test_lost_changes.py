"""The tenant carries on while its account lacks changes that an earlier cell still has."""

import pytest
from support.disasters import fetch_restrictions
from support.errors import DENIED, outcome
from support.fleet import moment, one_cell, read, wait
from support.identities import accounts_in_two_cells, create_user
from support.policies import allow, deny, policy, tags
from support.unsent import fail_over, fail_over_without, merge

pytestmark = pytest.mark.release


@one_cell
def test_revocations_of_unsent_grants_survive_a_forced_failback(fleet, account):
    s3, kms, guest = account.s3, account.client("kms"), fleet.account("guest")
    key = kms.create_key()["KeyMetadata"]["Arn"]
    kms_object = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key}
    for bucket in ("deleted", "replaced"):
        account.bucket(bucket)
        s3.put_object(Bucket=bucket, Key="kept", Body=b"body")
        s3.put_object(Bucket=bucket, Key="temporary", Body=b"body")
    s3.put_object(Bucket="deleted", Key="encrypted", Body=b"body", **kms_object)

    def share(bucket, *keys):
        grants = [allow("s3:GetObject", f"arn:aws:s3:::{bucket}/{one}", Principal={"AWS": guest.id}) for one in keys]
        s3.put_bucket_policy(Bucket=bucket, Policy=policy(*grants))

    def grant():
        kms.enable_key(KeyId=key)
        share("deleted", "temporary")
        share("replaced", "kept", "temporary")

    share("replaced", "kept")
    kms.disable_key(KeyId=key)
    fleet.standby(account)
    fail_over_without(fleet, account, grant)
    kms.disable_key(KeyId=key)
    s3.delete_bucket_policy(Bucket="deleted")
    share("replaced", "kept")
    fetch_restrictions(fleet, account)
    fleet.nodes("kill", "c3")
    fleet.nodes("start", "c1")

    fail_over(fleet, account, "c1")

    assert read(s3, "deleted", "encrypted") == "KMS.DisabledException"
    assert [read(guest.s3, bucket, "temporary") for bucket in ("deleted", "replaced")] == [DENIED, DENIED]
    assert read(guest.s3, "replaced", "kept") == b"body"


@one_cell
def test_queue_that_receives_unsent_messages_gets_the_denials_of_the_lost_one(fleet, account):
    sqs, contractor = account.client("sqs"), create_user(account, "contractor", policy(allow()))
    principal = {"AWS": f"arn:aws:iam::{account.id}:user/contractor"}
    fleet.standby(account)

    def send():
        url = sqs.create_queue(QueueName="payroll")["QueueUrl"]
        arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": policy(deny("sqs:*", arn, Principal=principal))})
        sqs.send_message(QueueUrl=url, MessageBody="salaries")

    fail_over_without(fleet, account, send)
    fleet.nodes("start", "c1")
    wait("the request for the queue", lambda: "in queue payroll" in str(fleet.json("account", "standby")))
    url = sqs.create_queue(QueueName="payroll")["QueueUrl"]

    fleet.caught_up()

    assert outcome(contractor.client("sqs").receive_message, QueueUrl=url) == DENIED
    assert [one["Body"] for one in sqs.receive_message(QueueUrl=url)["Messages"]] == ["salaries"]


def test_source_that_has_lost_a_legal_hold_does_not_remove_it_from_the_replica(fleet):
    source, vault = accounts_in_two_cells(fleet)
    source.bucket("data", lock=True)
    vault.bucket("mirror", lock=True)
    grant = allow("s3:Replicate*", "arn:aws:s3:::mirror/*", Principal={"AWS": source.id})
    vault.s3.put_bucket_policy(Bucket="mirror", Policy=policy(grant))
    source.replicate("data", "mirror")
    source.s3.put_object(Bucket="data", Key="k", Body=b"body")
    wait("the replica", lambda: read(vault.s3, "mirror", "k") == b"body")
    fleet.standby(source)

    def is_held():
        return vault.s3.head_object(Bucket="mirror", Key="k").get("ObjectLockLegalHoldStatus") == "ON"

    def hold():
        source.s3.put_object_legal_hold(Bucket="data", Key="k", LegalHold={"Status": "ON"})
        wait("the replica's hold", is_held)
        fetch_restrictions(fleet, source)

    fail_over_without(fleet, source, hold)
    source.s3.put_object_tagging(Bucket="data", Key="k", Tagging={"TagSet": tags(project="x")})

    assert "not replicated meanwhile" in fleet.run("account", "timers", source.id).output
    source.s3.put_object_legal_hold(Bucket="data", Key="k", LegalHold={"Status": "ON"})
    fleet.run("account", "timers", source.id, "--confirm", "--object-access", "--yes")
    wait("the replica's tag", lambda: vault.s3.get_object_tagging(Bucket="mirror", Key="k")["TagSet"])
    assert is_held()


@one_cell
def test_newest_unsent_write_of_two_failovers_becomes_current_with_suspended_versioning(fleet, account):
    account.bucket("data", versions=True)
    account.s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Suspended"})
    # A merge takes the versions of a key in no particular order.
    keys = [f"k{number}" for number in range(20)]
    fleet.standby(account)

    def lose_writes(body):
        fail_over_without(fleet, account, lambda: [account.s3.put_object(Bucket="data", Key=key, Body=body) for key in keys])
        fleet.nodes("start", "c1")
        fleet.caught_up()

    lose_writes(b"older")
    fleet.run("account", "failover", account.id, "--yes")
    wait("the first cell", account.s3.list_buckets)
    moment()
    lose_writes(b"newer")

    merge(fleet, account)

    account.assert_holds("data", dict.fromkeys(keys, b"newer"))
