"""Changes that withdraw access or protect data without changing a policy in force."""


import pytest
from support.disasters import (
    back_up,
    fetch_restrictions,
    health,
    lose,
    write_off,
)
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell, read, wait
from support.identities import create_user
from support.policies import allow, deny, policy
from support.sessions import tenant
from support.unsent import bring_back_first_cell, fail_over_unnoticed, fail_over_without

pytestmark = pytest.mark.release
BODY = b"secret"
GRANT, DENIAL = policy(allow("s3:*")), policy(deny("s3:GetObject"))


@pytest.fixture
def owner(fleet):
    account = tenant(fleet, "data")
    account.s3.put_object(Bucket="data", Key="k", Body=BODY)
    return account


def readers(clients):
    return [name for name, s3 in clients.items() if read(s3, "data", "k") == BODY]


def expect_readers(clients, expected):
    wait(f"the readers {expected}", lambda: readers(clients) == expected)


def managed(iam, name, document):
    return iam.create_policy(PolicyName=name, PolicyDocument=document)["Policy"]["Arn"]


@one_cell
@pytest.mark.parametrize("way", ["cell", "rewind"])
def test_customer_keys_that_were_blocked_stay_blocked(fleet, owner, way):
    def block(kind):
        rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
        rule["BlockedEncryptionTypes"] = {"EncryptionType": [kind]}
        owner.s3.put_bucket_encryption(Bucket="data", ServerSideEncryptionConfiguration={"Rules": [rule]})

    def write():
        key = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "x" * 32}
        return outcome(owner.s3.put_object, Bucket="data", Key="c", Body=BODY, **key)

    def change():
        block("SSE-C")
        wait("the block", lambda: write() == DENIED)

    block("NONE")
    wait("a write", lambda: write() == OK)
    lose(fleet, owner, change, way)
    assert write() == DENIED


def test_deleted_policy_version_cannot_be_activated_after_a_restore(fleet, owner):
    iam = owner.iam
    arn = managed(iam, "app", GRANT)
    user = create_user(owner, "app", policy(allow("iam:SetDefaultPolicyVersion", arn)), arn)
    iam.create_policy_version(PolicyArn=arn, PolicyDocument=policy(allow("sqs:*")), SetAsDefault=True)
    activate = user.client("iam").set_default_policy_version
    activate(PolicyArn=arn, VersionId="v1")
    expect_readers({"app": user.s3}, ["app"])
    activate(PolicyArn=arn, VersionId="v2")

    def change():
        iam.delete_policy_version(PolicyArn=arn, VersionId="v1")
        assert outcome(activate, PolicyArn=arn, VersionId="v1") != OK

    lose(fleet, owner, change, "restore")
    outcome(activate, PolicyArn=arn, VersionId="v1")
    assert read(user.s3, "data", "k") == DENIED


@one_cell
def test_replicas_do_not_go_back_to_a_weaker_kms_key_after_a_cell_recovery(fleet, owner):
    old, new = (owner.client("kms").create_key()["KeyMetadata"]["Arn"] for _ in range(2))
    user = create_user(owner, "reader", policy(allow("s3:*"), allow("kms:Decrypt", old)))
    owner.bucket("mirror", versions=True)
    owner.replicate("data", "mirror")
    owner.iam.put_role_policy(RoleName="data", PolicyName="kms", PolicyDocument=policy(allow("kms:*")))

    def configuration():
        return owner.s3.get_bucket_replication(Bucket="data")["ReplicationConfiguration"]

    def use(key):
        rules = configuration()
        rules["Rules"][0]["SourceSelectionCriteria"] = {"SseKmsEncryptedObjects": {"Status": "Enabled"}}
        rules["Rules"][0]["Destination"]["EncryptionConfiguration"] = {"ReplicaKmsKeyID": key}
        owner.s3.put_bucket_replication(Bucket="data", ReplicationConfiguration=rules)

    def replica(name):
        owner.s3.put_object(Bucket="data", Key=name, Body=BODY, ServerSideEncryption="aws:kms", SSEKMSKeyId=new)
        wait("the replica", lambda: read(owner.s3, "mirror", name) == BODY)
        return read(user.s3, "mirror", name)

    def change():
        use(new)
        assert replica("second") == DENIED

    use(old)
    assert replica("first") == BODY
    lose(fleet, owner, change)
    assert "SourceSelectionCriteria" not in configuration()["Rules"][0]
    assert "replication of bucket data" in fleet.run("account", "timers", owner.id).output


@one_cell
def test_key_that_worked_after_its_revocation_is_reported(fleet, owner):
    user = create_user(owner, "app", GRANT)
    key = user.key["access_key_id"]
    fleet.standby(owner)
    fail_over_unnoticed(fleet, owner, lambda: owner.iam.delete_access_key(UserName="app", AccessKeyId=key))
    expect_readers({"app": user.s3}, ["app"])

    bring_back_first_cell(fleet)

    assert key in fleet.run("account", "timers", owner.id).output
    wait("the warning", lambda: f"account timers {owner.id}" in health(fleet))
    assert key not in fleet.run("account", "timers", owner.id, "--confirm").output


@one_cell
def test_longer_undo_period_survives_a_cell_recovery(fleet, owner):
    def change():
        fleet.run("account", "undo-log", owner.id, "--days", 30)
        assert fleet.json("account", "undo-log", owner.id)["days"] == 30

    fleet.run("account", "undo-log", owner.id, "--days", 0)
    lose(fleet, owner, change)
    wait("the period", lambda: fleet.json("account", "undo-log", owner.id)["days"] == 30)


@one_cell
def test_merge_does_not_share_an_object_that_was_made_private_after_the_failover(fleet, owner):
    """The tenant repeats a lost revocation on the version that it can see, before the unsent one is merged."""
    guest, s3 = fleet.account("guest"), owner.s3
    with_acls = {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}
    s3.put_bucket_ownership_controls(Bucket="data", OwnershipControls=with_acls)
    grant = f"id={guest.s3.list_buckets()['Owner']['ID']}"
    fleet.standby(owner)

    def share():
        s3.put_object(Bucket="data", Key="k", Body=BODY, GrantRead=grant)
        assert read(guest.s3, "data", "k") == BODY

    fail_over_without(fleet, owner, share)
    s3.put_object_acl(Bucket="data", Key="k", ACL="private")
    bring_back_first_cell(fleet)
    wait("the denial", lambda: read(guest.s3, "data", "k") == DENIED)
    fleet.run("account", "unsent", owner.id, "--merge")
    assert read(guest.s3, "data", "k") == DENIED


@one_cell
def test_unsent_lift_does_not_cancel_a_repeated_revocation_in_a_later_restore(fleet, owner):
    """The old cell lifts a restriction, and the tenant imposes it again in the new one."""
    iam = owner.iam
    users = {name: create_user(owner, name, GRANT) for name in ("key", "denied", "stayer")}
    clients = {name: user.s3 for name, user in users.items()}
    key = {"UserName": "key", "AccessKeyId": users["key"].key["access_key_id"]}

    def revoke():
        iam.update_access_key(**key, Status="Inactive")
        iam.put_user_policy(UserName="denied", PolicyName="no", PolicyDocument=DENIAL)
        expect_readers(clients, ["stayer"])

    def lift():
        iam.update_access_key(**key, Status="Active")
        iam.delete_user_policy(UserName="denied", PolicyName="no")
        expect_readers(clients, list(clients))

    back_up(fleet, owner)
    fleet.run("backup", "stop", owner.id)
    revoke()
    fleet.standby(owner)
    fail_over_unnoticed(fleet, owner, lift)
    revoke()
    bring_back_first_cell(fleet)
    assert readers(clients) == ["stayer"]
    fleet.run("account", "standby", "remove", owner.id, "c1", "--yes")
    wait("the removal", lambda: fleet.json("account", "standby") == [])
    fetch_restrictions(fleet, owner)
    write_off(fleet, "c3")
    fleet.run("backup", "restore", owner.id, "--yes")
    wait("the account", owner.s3.list_buckets)
    assert readers(clients) == ["stayer"]


@one_cell
def test_repeated_request_does_not_end_the_review_of_a_user(fleet, owner):
    user = create_user(owner, "app", GRANT)
    label = {"UserName": "app", "Tags": [{"Key": "team", "Value": "grey"}]}
    owner.iam.tag_user(**label)
    lose(fleet, owner, lambda: owner.iam.delete_user_policy(UserName="app", PolicyName="own"))

    owner.iam.tag_user(**label)

    assert "user app" in fleet.run("account", "timers", owner.id).output
    fleet.run("account", "timers", owner.id, "--confirm", "--restore-access")
    expect_readers({"app": user.s3}, ["app"])
