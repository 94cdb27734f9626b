"""Access that was withdrawn stays withdrawn when an account or the directory goes back in time."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.disasters import (
    back_up,
    health,
    is_in_index,
    recover_directory,
    snapshot,
    write_off,
)
from support.errors import DENIED, OK, outcome
from support.fleet import NEAR, moment, one_cell, read, wait
from support.identities import accounts_in_two_cells, create_user, with_key
from support.policies import allow, deny, deny_if, policy, tags
from support.sessions import assume, client, role, tenant
from support.unsent import fail_over_without

SECRET = b"secret"
UNKNOWN_KEY = "InvalidAccessKeyId"


def get(caller):
    return read(caller.s3, "data", "k")


def owner(fleet):
    account = tenant(fleet, "data")
    account.s3.put_object(Bucket="data", Key="k", Body=SECRET)
    return account


def key_id(caller):
    return caller.key["access_key_id"]


def root_key(account):
    created = account.fleet.json("key", "create", account.id)
    caller = with_key(account, created["access_key_id"], created["secret_access_key"])
    wait("the new key", caller.s3.list_buckets)
    return caller


class Users:
    """Users who lose their access in different ways, and two who keep it."""

    def __init__(self, account):
        self.iam = account.client("iam")
        self.expected = dict.fromkeys(("disabled", "unauthorised", "denied", "regrouped"), DENIED)
        self.expected |= dict.fromkeys(("member", "tagged"), DENIED)
        self.expected |= {"deleted": UNKNOWN_KEY, "narrowed": SECRET, "untouched": SECRET}
        self.callers = {name: create_user(account, name, policy(allow("s3:*"))) for name in self.expected}
        for group in ("first", "second"):
            self.iam.create_group(GroupName=group)
            self.iam.put_group_policy(GroupName=group, PolicyName="own", PolicyDocument=policy(deny("s3:*")))
        self.iam.add_user_to_group(GroupName="first", UserName="regrouped")
        if_blocked = deny_if("s3:*", {"StringEquals": {"aws:PrincipalTag/blocked": "yes"}})
        self.iam.put_user_policy(UserName="tagged", PolicyName="block", PolicyDocument=policy(if_blocked))

    def revoke(self):
        iam = self.iam
        iam.create_group(GroupName="new")
        iam.add_user_to_group(GroupName="new", UserName="member")
        iam.put_group_policy(GroupName="new", PolicyName="own", PolicyDocument=policy(deny("s3:*")))
        iam.tag_user(UserName="tagged", Tags=tags(blocked="yes"))
        iam.tag_user(UserName="untouched", Tags=tags(floor="2"))
        iam.delete_access_key(UserName="deleted", AccessKeyId=key_id(self.callers["deleted"]))
        iam.update_access_key(UserName="disabled", AccessKeyId=key_id(self.callers["disabled"]), Status="Inactive")
        iam.delete_user_policy(UserName="unauthorised", PolicyName="own")
        iam.put_user_policy(UserName="narrowed", PolicyName="own", PolicyDocument=policy(allow("s3:GetObject")))
        iam.add_user_to_group(GroupName="first", UserName="denied")
        iam.add_user_to_group(GroupName="second", UserName="regrouped")
        iam.remove_user_from_group(GroupName="first", UserName="regrouped")

    def access(self):
        return {name: get(caller) for name, caller in self.callers.items()}

    def assert_revoked(self):
        assert self.access() == self.expected
        assert outcome(self.callers["narrowed"].s3.list_buckets) == DENIED


def test_restore_keeps_restrictions_and_bucket_names_and_pauses_replication(fleet):
    account, neighbour = accounts_in_two_cells(fleet)
    for bucket in ("data", "mirror"):
        account.bucket(bucket, versions=True)
    account.s3.put_object(Bucket="data", Key="k", Body=SECRET)
    account.replicate("data", "mirror")
    users = Users(account)
    disabled, deleted = root_key(account), root_key(account)
    back_up(fleet, account)

    users.revoke()
    fleet.run("key", "disable", account.id, key_id(disabled))
    fleet.run("key", "delete", account.id, key_id(deleted))
    fleet.run("account", "suspend", account.id)
    write_off(fleet, account.cell())
    assert outcome(neighbour.s3.create_bucket, Bucket="data") == "BucketAlreadyExists"
    fleet.run("backup", "restore", account.id, "--yes")

    assert fleet.json("account", "show", account.id)["state"] == "suspended"
    assert get(account) != SECRET
    fleet.run("account", "resume", account.id)
    wait("the resumed account", lambda: users.access() == users.expected)
    assert (get(disabled), get(deleted)) == (DENIED, UNKNOWN_KEY)

    wait("a write", lambda: account.s3.put_object(Bucket="data", Key="new", Body=b"new"))
    wait("health to ask for a review", lambda: f"account timers {account.id}" in health(fleet))
    assert fleet.json("account", "timers", account.id)[0]["paused_deliveries"] == ["replication of bucket data"]
    assert read(account.s3, "mirror", "new") != b"new"
    fleet.run("account", "timers", account.id, "--confirm")
    wait("the replica", lambda: read(account.s3, "mirror", "new") == b"new")
    wait("the end of the warning", lambda: "account timers" not in health(fleet))
    users.assert_revoked()


@pytest.mark.release
@one_cell
def test_older_backup_in_a_new_fleet_gets_the_restrictions_of_the_newest(fleet):
    account = owner(fleet)
    users = Users(account)
    back_up(fleet, account)
    before = moment()
    users.revoke()
    # `--at` includes the whole second.
    moment()
    back_up(fleet, account)

    other = fleet.another()
    other.run("backup", "target", fleet.backups, "--key-file", fleet.backup_key, "--drill-days", 0)
    other.run("backup", "restore", account.id, "--at", before, "--yes")

    account.on(other).assert_holds("data", {"k": SECRET})
    users.callers = {name: caller.on(other) for name, caller in users.callers.items()}
    users.assert_revoked()


@one_cell
def test_revocations_that_only_the_old_cell_knows_apply_when_it_returns(fleet):
    account = owner(fleet)
    users = Users(account)
    fleet.standby(account)

    def revoke_unnoticed():
        fleet.control_plane("stop")
        users.revoke()
        fleet.nodes("kill", "c1")
        fleet.control_plane("start")

    fail_over_without(fleet, account, revoke_unnoticed)
    assert users.access()["deleted"] == SECRET
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["earliest"])
    before_return = moment()
    account.iam.tag_user(UserName="unauthorised", Tags=tags(floor="2"))
    fleet.nodes("start", "c1")
    fleet.caught_up()

    wait("the revocations", lambda: users.access() == users.expected)
    fleet.run("account", "failover", account.id, "--yes")
    users.assert_revoked()
    fleet.run("account", "rewind", account.id, "--at", before_return, "--yes")
    assert account.iam.list_user_policies(UserName="unauthorised")["PolicyNames"] == []
    # Another account may test the tag, so both of its values count.
    both = tags(floor="2", **{"bulkhead:earlier:floor": "bulkhead:none"})
    assert account.iam.list_user_tags(UserName="unauthorised")["Tags"] == both
    users.assert_revoked()


@one_cell
def test_rewind_restores_withdrawn_access_on_request_but_no_session_of_a_deleted_role(fleet):
    account = owner(fleet)
    users = Users(account)
    arn = role(account)
    leaked = client(account, assume(account.sts, arn))
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["earliest"])
    before = moment()
    users.revoke()
    account.iam.update_user(UserName="untouched", NewUserName="renamed")
    account.iam.delete_role_policy(RoleName=arn.split("/")[1], PolicyName="own")
    account.iam.delete_role(RoleName=arn.split("/")[1])

    report = fleet.run("account", "rewind", account.id, "--at", before, "--yes").output
    assert "user unauthorised" in report and "--restore-access" in report
    wait("every node", lambda: users.access() == users.expected)

    fleet.run("account", "timers", account.id, "--confirm", "--restore-access")
    restored = dict.fromkeys(("unauthorised", "denied", "member", "tagged"), SECRET)
    wait("the restored access", lambda: users.access() == users.expected | restored)
    wait("a new session", client(account, assume(account.sts, arn)).list_buckets)
    assert read(leaked, "data", "k") == "InvalidToken"


@pytest.mark.parametrize("way_back", ["rewind", pytest.param("restore", marks=pytest.mark.release)])
def test_object_acls_and_tags_that_come_back_grant_nothing(fleet, way_back):
    account, guest = accounts_in_two_cells(fleet)
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="k", Body=SECRET)
    is_open = {"StringEquals": {"s3:ExistingObjectTag/class": "open"}}
    user = create_user(account, "reader", policy(allow("s3:GetObject", Condition=is_open)))
    s3 = account.s3
    with_acls = {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}
    s3.put_bucket_ownership_controls(Bucket="data", OwnershipControls=with_acls)
    s3.put_object_acl(Bucket="data", Key="k", GrantRead=f"id={guest.s3.list_buckets()['Owner']['ID']}")
    s3.put_object_tagging(Bucket="data", Key="k", Tagging={"TagSet": tags(**{"class": "open"})})
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["earliest"])
    before = moment()
    back_up(fleet, account)

    s3.put_object_acl(Bucket="data", Key="k", ACL="private")
    s3.delete_object_tagging(Bucket="data", Key="k")
    if way_back == "rewind":
        report = fleet.run("account", "rewind", account.id, "--at", before, "--yes").output
    else:
        # This also makes the directory fetch the restrictions.
        fleet.run("account", "quota", account.id, "--bytes", "1GiB")
        write_off(fleet, account.cell())
        report = fleet.run("backup", "restore", account.id, "--yes").output

    fleet.run("account", "timers", account.id, "--confirm")
    account.assert_holds("data", {"k": SECRET})
    assert get(guest) == get(user) == DENIED
    assert "ACLs of the objects in bucket data" in report
    fleet.run("account", "timers", account.id, "--confirm", "--object-access")
    assert get(guest) == get(user) == SECRET


@pytest.mark.release
@one_cell
def test_client_that_keeps_trying_through_a_failover_stays_suspended(fleet):
    account = owner(fleet)
    fleet.standby(account)
    fleet.nodes("kill", "c3")
    fleet.run("account", "suspend", account.id)
    fleet.nodes("kill", "c1")
    fleet.nodes("start", "c3")
    stop = threading.Event()

    def results():
        return {get(account) for _ in iter(stop.is_set, True)}

    with ThreadPoolExecutor() as pool:
        clients = [pool.submit(results) for _ in range(3)]
        try:
            wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))
            wait("the new cell", lambda: get(account) == DENIED)
        finally:
            stop.set()
    assert not any(SECRET in one.result() for one in clients)


@pytest.mark.release
def test_restored_key_deletion_waits_for_a_confirmation(fleet, account):
    kms = account.client("kms")
    kept, other = (kms.create_key()["KeyMetadata"]["KeyId"] for _ in range(2))
    kms.schedule_key_deletion(KeyId=kept, PendingWindowInDays=7)
    back_up(fleet, account)
    kms.cancel_key_deletion(KeyId=kept)
    write_off(fleet, account.cell())

    report = fleet.run("backup", "restore", account.id, "--yes").output

    assert "These deletions are paused" in report and kept in report and other not in report
    wait("the warning", lambda: "account timers" in health(fleet))
    kms.cancel_key_deletion(KeyId=kept)
    wait("the end of the warning", lambda: "account timers" not in health(fleet))


@pytest.mark.release
@one_cell
def test_older_directory_learns_of_revoked_tokens_disabled_keys_forbidden_regions_and_backups(fleet):
    account = owner(fleet)
    leaked = root_key(account)
    token = Path(fleet.dir, "former.token")
    token.touch(0o600)
    token.write_text(fleet.json("token", "create", "--name", "former", "--role", "admin")["token"])
    fleet.standby(account)
    fleet.backup_target()
    fleet.run("setting", "set", "cell.webhook-hosts", "former.example", "--bake-seconds", 0)
    older = snapshot(fleet)

    fleet.run("setting", "set", "cell.webhook-hosts", "current.example", "--bake-seconds", 0)
    fleet.run("backup", "start", "--all")
    scopes = fleet.json("backup", "list")["scopes"]
    fleet.run("token", "revoke", "former")
    fleet.run("key", "disable", account.id, key_id(leaked))
    fleet.run("account", "standby", "remove", account.id, "c3", "--yes")
    wait("the removal", lambda: fleet.json("account", "standby") == [])
    fleet.run("account", "regions", account.id, NEAR)
    wait("the cell's note of the token", lambda: is_in_index(fleet, "c1", '{"token":'))
    recover_directory(fleet, older)

    fleet.fails("--token-file", token, "account", "list")
    fleet.run("account", "quota", account.id, "--bytes", "1GiB")
    assert (get(leaked), get(account)) == (DENIED, SECRET)
    assert fleet.json("account", "standby") == []
    assert "region" in fleet.fails("account", "standby", "add", account.id, "--to", "c3")
    assert fleet.json("backup", "list")["scopes"] == scopes
    assert "current.example" in str(fleet.json("setting", "show", "cell.webhook-hosts")["fleet"])


@pytest.mark.release
def test_suspension_during_a_recovery_reaches_a_cell_with_newer_settings(fleet):
    account = owner(fleet)
    home = account.cell()
    older = snapshot(fleet)
    fleet.run("account", "quota", account.id, "--bytes", "1GiB")
    fleet.nodes("kill", home)
    fleet.lose_directory()
    fleet.fails("control-plane", "recover", older, "--wait", 1)
    wait("the other cell", lambda: fleet.run("control-plane", "recovery", "--finish"))

    fleet.run("account", "suspend", account.id, check=False)
    fleet.nodes("start", home)

    wait("the recovery", lambda: fleet.json("control-plane", "recovery")["whole"])
    wait("the suspension", lambda: get(account) == DENIED)
    fleet.run("account", "resume", account.id)
    wait("the resumed account", lambda: outcome(account.s3.list_buckets) == OK)
