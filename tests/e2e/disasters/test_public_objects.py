"""Objects that were public come back after they were made private."""

import pytest
from support.disasters import (
    health,
    lose,
    recover_from_third_node,
    rewind_target,
    stop_third_node,
)
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell, read, wait
from support.policies import allow, policy
from support.sessions import anonymous
from support.unsent import (
    bring_back_first_cell,
    fail_over_unnoticed,
    force_failback,
    merge,
)

pytestmark = [pytest.mark.release, one_cell]


@pytest.fixture(autouse=True)
def public_objects(fleet, account):
    fleet.run("account", "undo-log", account.id, "--days", 1)
    account.s3.create_bucket(Bucket="data", ObjectOwnership="BucketOwnerPreferred")
    account.s3.delete_public_access_block(Bucket="data")
    for key in "ab":
        account.s3.put_object(Bucket="data", Key=key, Body=b"x", ACL="public-read")
    wait("public access", lambda: read(anonymous(fleet), "data", "a") == b"x")


@pytest.mark.parametrize("way", ["cell", "rewind"])
def test_bucket_that_was_created_again_keeps_its_default_blocks(fleet, account, way):
    def recreate():
        for key in "ab":
            account.s3.delete_object(Bucket="data", Key=key)
        account.s3.delete_bucket(Bucket="data")
        wait("the name", lambda: account.s3.create_bucket(Bucket="data"))

    lose(fleet, account, recreate, way)

    account.assert_holds("data", {"a": b"x"})
    assert read(anonymous(fleet), "data", "a") == DENIED


def test_later_change_of_an_acl_does_not_hide_one_on_expelled_nodes(fleet, account):
    stop_third_node(fleet, "c1")
    fleet.control_plane("stop")
    wait("the revocation", lambda: account.s3.put_object_acl(Bucket="data", Key="a", ACL="private"))
    account.client("iam").create_user(UserName="later")
    fleet.run("node", "kill", "c1-1", "c1-2")
    fleet.control_plane("start")
    recover_from_third_node(fleet, "c1")
    wait("the other revocation", lambda: account.s3.put_object_acl(Bucket="data", Key="b", ACL="private"))

    fleet.run("node", "start", "--wait=0", "c1-1", "c1-2")

    wait("the expulsion", lambda: health(fleet).count("cannot rejoin") == 2)
    wait("the revocation", lambda: read(anonymous(fleet), "data", "a") == DENIED)


def test_rewind_to_the_time_of_a_pause_pauses_acls_again(fleet, account):
    lose(fleet, account, lambda: account.s3.put_object_acl(Bucket="data", Key="a", ACL="private"), "rewind")
    paused_at = rewind_target(fleet, account)
    account.s3.delete_object(Bucket="data", Key="a")
    fleet.run("account", "timers", account.id, "--confirm", "--object-access", "--yes")

    fleet.run("account", "rewind", account.id, "--at", paused_at, "--yes")

    account.assert_holds("data", {"a": b"x"})
    assert read(anonymous(fleet), "data", "a") == DENIED


def test_grant_that_was_lowered_from_full_control_keeps_its_rest(fleet, account):
    partner = fleet.account("partner").s3
    grantee = "id=" + partner.list_buckets()["Owner"]["ID"]
    account.s3.put_bucket_acl(Bucket="data", GrantFullControl=grantee)

    lose(fleet, account, lambda: account.s3.put_bucket_acl(Bucket="data", GrantRead=grantee), "rewind")

    assert [outcome(call, Bucket="data") for call in (partner.list_objects_v2, partner.get_bucket_acl)] == [OK, DENIED]


@pytest.mark.parametrize("fails_back", [False, True])
def test_public_acl_that_an_unsent_block_would_have_refused_grants_nothing(fleet, account, fails_back):
    block = {"BlockPublicAcls": True}
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: account.s3.put_public_access_block(Bucket="data", PublicAccessBlockConfiguration=block))
    account.s3.put_object(Bucket="data", Key="c", Body=b"x", ACL="public-read")
    account.s3.put_public_access_block(Bucket="data", PublicAccessBlockConfiguration=block)

    if fails_back:
        force_failback(fleet, account)
    else:
        bring_back_first_cell(fleet)

    report = fleet.run("account", "unsent", account.id, "--merge").output
    assert ("without its public grants" in report) == fails_back
    assert [read(s3, "data", "c") for s3 in (account.s3, anonymous(fleet))] == [b"x", DENIED]


def test_merge_does_not_bring_back_an_acl_whose_revocation_the_other_cell_lacked(fleet, account):
    target = {"Bucket": "data", "Key": "a"}
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: (account.s3.put_object_acl(**target, ACL="private"), account.s3.delete_object(**target)))
    force_failback(fleet, account)

    merge(fleet, account)

    assert [read(s3, "data", "a") for s3 in (account.s3, anonymous(fleet))] == [b"x", DENIED]


def test_acl_that_a_partner_set_after_an_unsent_revocation_grants_nothing(fleet, account):
    partner = fleet.account("partner")
    grantee = "id=" + partner.s3.list_buckets()["Owner"]["ID"]
    grant = allow("s3:PutObjectAcl", "arn:aws:s3:::data/*", Principal={"AWS": partner.id})
    account.s3.put_bucket_policy(Bucket="data", Policy=policy(grant))
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: account.s3.delete_bucket_policy(Bucket="data"))
    # The partner's own cell is down, so the owner makes its request.
    account.s3.put_object_acl(Bucket="data", Key="a", GrantRead=grantee)

    bring_back_first_cell(fleet)

    assert read(partner.s3, "data", "a") == DENIED
    assert "principals that lost access to bucket data" in fleet.run("account", "timers", account.id).output
