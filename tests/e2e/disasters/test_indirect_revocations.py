"""Access stays withdrawn if no call revoked it by name, or if only one place still knows of the revocation."""

from pathlib import Path

import pytest
from support.disasters import (
    back_up,
    fetch_restrictions,
    health,
    is_in_index,
    recover_directory,
    recover_directory_on_hold,
    snapshot,
    wait_for_review,
    write_off,
)
from support.errors import DENIED, OK, outcome
from support.fleet import DEADLINE_SECONDS, FAR, moment, one_cell, read, wait
from support.identities import accounts_in_two_cells, create_user
from support.policies import SECRET, allow, deny, deny_if, policy, tags
from support.sessions import role, tenant
from support.unsent import fail_over_without, merge

pytestmark = pytest.mark.release


@one_cell
def test_bucket_that_was_recreated_without_its_policy_stays_private(fleet, account):
    guest = fleet.account("guest")
    account.bucket("data")
    grant = allow("s3:ListBucket", "arn:aws:s3:::data", Principal={"AWS": guest.id})
    account.s3.put_bucket_policy(Bucket="data", Policy=policy(grant))
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["earliest"])
    before = moment()
    account.s3.delete_bucket(Bucket="data")
    account.bucket("data")

    fleet.run("account", "rewind", account.id, "--at", before, "--yes")

    assert outcome(guest.s3.list_objects_v2, Bucket="data") == DENIED


@one_cell
def test_merge_into_a_recreated_bucket_keeps_the_denial_of_the_lost_one(fleet, account):
    user = create_user(account, "reader", policy(allow()))
    fleet.standby(account)

    def write_secret():
        account.bucket("data")
        denial = deny("s3:GetObject", "arn:aws:s3:::data/*", Principal={"AWS": f"arn:aws:iam::{account.id}:user/reader"})
        account.s3.put_bucket_policy(Bucket="data", Policy=policy(denial))
        account.s3.put_object(Bucket="data", Key="k", Body=b"secret")

    fleet.nodes("start", fail_over_without(fleet, account, write_secret))
    wait("the saved write", lambda: f"account unsent {account.id}" in health(fleet))
    fleet.caught_up()
    account.bucket("data")

    assert merge(fleet, account) == {}

    assert read(account.s3, "data", "k") == b"secret"
    assert read(user.s3, "data", "k") == DENIED
    fleet.run("account", "timers", account.id, "--confirm", "--restore-access", "--yes")
    wait("the restored access", lambda: read(user.s3, "data", "k") == b"secret")


@one_cell
def test_narrowed_replication_and_removed_notifications_do_not_resume(fleet, account):
    s3 = account.s3
    for bucket in ("data", "mirror"):
        account.bucket(bucket, versions=True)
    account.replicate("data", "mirror")
    rule = {"Events": ["s3:ObjectCreated:*"], "TopicArn": account.client("sns").create_topic(Name="news")["TopicArn"]}
    s3.put_bucket_notification_configuration(Bucket="data", NotificationConfiguration={"TopicConfigurations": [rule]})
    fleet.standby(account)

    def withdraw():
        replication = s3.get_bucket_replication(Bucket="data")["ReplicationConfiguration"]
        replication["Rules"][0]["Filter"] = {"Prefix": "public/"}
        s3.put_bucket_replication(Bucket="data", ReplicationConfiguration=replication)
        s3.put_bucket_notification_configuration(Bucket="data", NotificationConfiguration={})
        fetch_restrictions(fleet, account)

    fail_over_without(fleet, account, withdraw)

    s3.put_object(Bucket="data", Key="private")
    assert "ReplicationStatus" not in s3.head_object(Bucket="data", Key="private")
    assert "TopicConfigurations" not in s3.get_bucket_notification_configuration(Bucket="data")


@one_cell
@pytest.mark.parametrize("destination", ["data", "other"])
def test_restore_of_a_deleted_object_does_not_lift_a_denial_by_tag(fleet, account, destination):
    user = create_user(account, "reader", policy(allow(), deny_if("s3:GetObject", SECRET)))
    for bucket in ("data", "other"):
        account.bucket(bucket)
    account.s3.put_object(Bucket="data", Key="k", Body=b"secret")
    back_up(fleet, account)
    account.s3.put_object_tagging(Bucket="data", Key="k", Tagging={"TagSet": tags(**{"class": "secret"})})
    account.s3.delete_object(Bucket="data", Key="k")

    fleet.run("backup", "restore", account.id, "--bucket", "data", "--into", destination, "--yes")

    assert read(account.s3, destination, "k") == b"secret"
    assert read(user.s3, destination, "k") == DENIED


@one_cell
def test_bucket_restore_does_not_lift_a_denial_by_tag(fleet, account):
    user = create_user(account, "reader", policy(allow(), deny_if("s3:GetObject", SECRET)))
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="k", Body=b"secret")
    back_up(fleet, account)
    account.s3.put_object_tagging(Bucket="data", Key="k", Tagging={"TagSet": tags(**{"class": "secret"})})

    report = fleet.run("backup", "restore", account.id, "--bucket", "data", "--yes").output

    assert read(user.s3, "data", "k") == DENIED
    assert "tags of the objects in bucket data" in report


def test_written_off_account_keeps_its_names_and_suspension_without_the_directory(fleet):
    account, neighbour = accounts_in_two_cells(fleet)
    account.bucket("reserved")
    back_up(fleet, account)
    fleet.run("account", "suspend", account.id)
    write_off(fleet, account.cell())
    wait("the restrictions in the target", lambda: any(Path(fleet.backups).rglob("*.restrictions")))
    wait("the cell's note of the name", lambda: is_in_index(fleet, neighbour.cell(), '["reserved",'))

    recover_directory(fleet, "--from-cells")

    assert outcome(neighbour.s3.create_bucket, Bucket="reserved") == "BucketAlreadyExists"
    fleet.run("backup", "restore", account.id, "--yes")
    assert fleet.json("account", "show", account.id)["state"] == "suspended"


def lose_all_but_backup_and_older_standby(fleet, account, knows_target):
    """Returns a user of whose revocation only the backup knows."""
    user = create_user(account, "leaver", policy(allow()))
    fleet.standby(account)
    if not knows_target:
        older = snapshot(fleet)
    fleet.backup_target()
    if knows_target:
        older = snapshot(fleet)
    wait("the standby's note of the target", lambda: is_in_index(fleet, "c3", '"backup_target":{'))
    fleet.nodes("kill", "c3")
    account.client("iam").delete_user_policy(UserName="leaver", PolicyName="own")
    back_up(fleet, account)
    fleet.nodes("kill", "c1")
    fleet.nodes("start", "c3")
    recover_directory_on_hold(fleet, older)
    return user


@one_cell
def test_failover_applies_revocations_that_only_a_backup_has(fleet, account):
    user = lose_all_but_backup_and_older_standby(fleet, account, knows_target=False)

    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))

    wait("the standby to serve", account.s3.list_buckets)
    assert outcome(user.s3.list_buckets) == DENIED


@one_cell
def test_revocations_in_an_unreadable_backup_apply_as_soon_as_it_can_be_read(fleet, account):
    user = lose_all_but_backup_and_older_standby(fleet, account, knows_target=True)
    unmounted = Path(fleet.backups).rename(Path(fleet.dir, "unmounted"))
    done = wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))
    assert "cannot be read" in done.output
    wait("the warning", lambda: "revocations in backups" in health(fleet))

    unmounted.rename(fleet.backups)

    wait("the revocation", lambda: outcome(user.s3.list_buckets) == DENIED)
    wait("the end of the warning", lambda: "revocations in backups" not in health(fleet))


@one_cell
def test_token_that_a_revoked_one_creates_during_a_recovery_is_deleted(fleet):
    token = Path(fleet.dir, "former.token")
    token.touch(0o600)
    token.write_text(fleet.json("token", "create", "--name", "former", "--role", "admin")["token"])
    older = snapshot(fleet)
    fleet.run("token", "revoke", "former")
    wait("the cell's note of the token", lambda: is_in_index(fleet, "c1", '{"token":'))
    fleet.nodes("kill", "c1")
    fleet.lose_directory()
    fleet.fails("control-plane", "recover", older, "--wait", 1)
    wait("the snapshot", lambda: fleet.run("--token-file", token, "token", "create", "--name", "new", "--role", "admin"))

    fleet.nodes("start", "c1")

    wait_for_review(fleet)
    assert [one["name"] for one in fleet.json("token", "list")] == ["admin"]


def test_changes_of_attributes_that_policies_test_survive_a_restore(fleet):
    account = tenant(fleet, "data")
    sqs = account.client("sqs")
    url = sqs.create_queue(QueueName="jobs", tags={"open": "yes"})["QueueUrl"]
    name = role(account).split("/")[1]
    account.iam.update_role(RoleName=name, MaxSessionDuration=7200)
    conditions = {
        "tagged": {"StringNotEquals": {"aws:PrincipalTag/left": "yes"}},
        "moved": {"ArnLike": {"aws:PrincipalArn": "arn:aws:iam::*:user/moved"}},
        "renamed": {"StringEquals": {"aws:username": "renamed"}},
        "sender": {"StringEquals": {"aws:ResourceTag/open": "yes"}},
    }
    users = [create_user(account, user, policy(allow(Condition=test))) for user, test in conditions.items()]

    def outcomes():
        return {outcome(user.client("sqs").send_message, QueueUrl=url, MessageBody="job") for user in users}

    assert outcomes() == {OK}
    back_up(fleet, account)
    account.iam.tag_user(UserName="tagged", Tags=tags(left="yes"))
    account.iam.update_user(UserName="moved", NewPath="/former/")
    account.iam.update_user(UserName="renamed", NewUserName="former")
    account.iam.update_role(RoleName=name, MaxSessionDuration=3600)
    sqs.untag_queue(QueueUrl=url, TagKeys=["open"])
    fetch_restrictions(fleet, account)
    write_off(fleet, account.cell())

    fleet.run("backup", "restore", account.id, "--yes")

    wait("the account", account.s3.list_buckets)
    assert outcomes() == {DENIED}
    assert account.iam.get_role(RoleName=name)["Role"]["MaxSessionDuration"] == 3600


@one_cell
def test_merged_write_does_not_lift_a_later_denial_by_tag(fleet, account):
    user = create_user(account, "reader", policy(allow(), deny_if("s3:GetObject", SECRET)))
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="k", Body=b"sent")
    fleet.standby(account)
    fail_over_without(fleet, account, lambda: account.s3.put_object(Bucket="data", Key="k", Body=b"unsent"))
    account.s3.put_object_tagging(Bucket="data", Key="k", Tagging={"TagSet": tags(**{"class": "secret"})})
    fleet.nodes("start", "c1")
    fleet.caught_up()

    assert merge(fleet, account) == {}

    assert (read(account.s3, "data", "k"), read(user.s3, "data", "k")) == (b"unsent", DENIED)


@one_cell
def test_object_that_an_overwrite_made_private_stays_private_after_a_rewind(fleet, account):
    guest = fleet.account("guest")
    account.s3.create_bucket(Bucket="data", ObjectOwnership="BucketOwnerPreferred")
    grant = f"id={guest.s3.list_buckets()['Owner']['ID']}"
    account.s3.put_object(Bucket="data", Key="k", Body=b"secret", GrantRead=grant)
    wait("the grant", lambda: read(guest.s3, "data", "k") == b"secret")
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["earliest"])
    before = moment()
    account.s3.copy_object(Bucket="data", Key="k", CopySource="data/k", MetadataDirective="REPLACE", ACL="private")

    fleet.run("account", "rewind", account.id, "--at", before, "--yes")

    assert read(guest.s3, "data", "k") == DENIED


def test_tags_that_changed_before_a_policy_tested_them_survive_a_restore(fleet, account):
    sqs = account.client("sqs")
    user = create_user(account, "sender", policy(allow()))
    names = ("changed", "removed", "unchanged")
    urls = [sqs.create_queue(QueueName=name, tags={"open": "yes"})["QueueUrl"] for name in names]
    back_up(fleet, account)
    sqs.tag_queue(QueueUrl=urls[0], Tags={"open": "no"})
    sqs.untag_queue(QueueUrl=urls[1], TagKeys=["open"])
    denial = deny_if("sqs:SendMessage", {"StringNotEquals": {"aws:ResourceTag/open": "yes"}})
    account.client("iam").put_user_policy(UserName="sender", PolicyName="closed", PolicyDocument=policy(denial))
    fetch_restrictions(fleet, account)
    write_off(fleet, account.cell())

    fleet.run("backup", "restore", account.id, "--yes")

    wait("the account", account.s3.list_buckets)
    send = user.client("sqs").send_message
    assert [outcome(send, QueueUrl=url, MessageBody="job") for url in urls] == [DENIED, DENIED, OK]


@one_cell
def test_revocation_in_a_second_standby_applies_while_the_directory_is_on_hold(fleet, account):
    user = create_user(account, "leaver", policy(allow()))
    fleet.standby(account)
    fleet.run("cell", "stamp", "--name", "c4", "--blueprint", "dev", "--region", FAR)
    fleet.run("account", "standby", "add", account.id, "--to", "c4", "--wait", DEADLINE_SECONDS)
    fleet.nodes("kill", "c3")
    older = snapshot(fleet)
    account.client("iam").delete_user_policy(UserName="leaver", PolicyName="own")
    wait("the second standby", lambda: fleet.json("account", "standby")[1].get("lag_changes") == 0)
    account.bucket("later")
    account.fill("later", 1)
    wait("a later report of its cell", lambda: fleet.objects("c4") == 1)
    for cell in ("c1", "c4"):
        fleet.nodes("kill", cell)
    fleet.nodes("start", "c3")
    recover_directory_on_hold(fleet, older)
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--to", "c3", "--force", "--yes"))

    fleet.nodes("start", "c4")

    wait("the revocation", lambda: outcome(user.s3.list_buckets) == DENIED)


def test_paths_tested_aliases_and_redrive_permissions_survive_a_restore(fleet, account):
    iam, kms, sqs = map(account.client, ("iam", "kms", "sqs"))
    key = kms.create_key()["KeyMetadata"]["KeyId"]
    kms.create_alias(AliasName="alias/open", TargetKeyId=key)
    renamed = kms.create_key()["KeyMetadata"]["KeyId"]
    by_alias = {"ForAnyValue:StringEquals": {"kms:ResourceAliases": "alias/open"}}
    user = create_user(account, "moved", policy(allow("kms:*", Condition=by_alias)))
    url = sqs.create_queue(QueueName="dead")["QueueUrl"]
    closed = {"RedriveAllowPolicy": '{"redrivePermission":"denyAll"}'}
    assert outcome(user.client("kms").describe_key, KeyId=key) == OK
    back_up(fleet, account)
    kms.delete_alias(AliasName="alias/open")
    kms.create_alias(AliasName="alias/closed", TargetKeyId=renamed)
    iam.update_user(UserName="moved", NewPath="/former/")
    sqs.set_queue_attributes(QueueUrl=url, Attributes=closed)
    fetch_restrictions(fleet, account)
    write_off(fleet, account.cell())

    fleet.run("backup", "restore", account.id, "--yes")

    wait("the account", account.s3.list_buckets)
    assert DENIED in outcome(user.client("kms").describe_key, KeyId=key)
    assert not kms.describe_key(KeyId=renamed)["KeyMetadata"]["Enabled"]
    assert iam.get_user(UserName="moved")["User"]["Path"] == "/former/"
    assert sqs.get_queue_attributes(QueueUrl=url, AttributeNames=list(closed))["Attributes"] == closed


@one_cell
def test_users_that_had_left_the_reach_of_a_delegate_stay_out_of_it_in_a_rewind(fleet, account):
    iam = account.client("iam")
    is_protected = {"StringEquals": {"aws:ResourceTag/protected": "yes"}}
    delegate = create_user(account, "delegate", policy(allow("iam:*", "arn:aws:iam::*:user/temp-*"), deny_if("*", is_protected)))
    names = ["temp-renamed", "temp-tagged", "temp-unchanged"]
    users = [create_user(account, name, policy(allow())) for name in names]
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["earliest"])
    before = moment()
    iam.update_user(UserName="temp-renamed", NewUserName="permanent")
    iam.tag_user(UserName="temp-tagged", Tags=tags(protected="yes"))

    fleet.run("account", "rewind", account.id, "--at", before, "--yes")

    assert [outcome(user.s3.list_buckets) for user in users] == [DENIED, OK, OK]
    assert [outcome(delegate.client("iam").create_access_key, UserName=name) for name in names] == [DENIED, DENIED, OK]


@one_cell
def test_tag_that_only_another_account_tests_keeps_its_user_out_after_a_rewind(fleet, account):
    partner = fleet.account("partner")
    partner.bucket("shared")
    account.bucket("own")
    has_not_left = {"StringNotEquals": {"aws:PrincipalTag/left": "yes"}}
    grant = allow("s3:ListBucket", "arn:aws:s3:::shared", Principal={"AWS": account.id}, Condition=has_not_left)
    partner.s3.put_bucket_policy(Bucket="shared", Policy=policy(grant))
    leaver, colleague = (create_user(account, name, policy(allow())) for name in ("leaver", "colleague"))
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["earliest"])
    before = moment()
    account.client("iam").tag_user(UserName="leaver", Tags=tags(left="yes"))

    fleet.run("account", "rewind", account.id, "--at", before, "--yes")

    assert [outcome(user.s3.list_objects_v2, Bucket="shared") for user in (leaver, colleague)] == [DENIED, OK]
    assert outcome(leaver.s3.list_objects_v2, Bucket="own") == OK
    assert outcome(leaver.s3.list_buckets) == outcome(leaver.client("iam").list_users) == OK


@one_cell
def test_revocations_of_a_purged_account_survive_without_the_directory(fleet, account):
    user = create_user(account, "leaver", policy(allow()))
    back_up(fleet, account)
    saved = set(Path(fleet.backups).rglob("*.restrictions"))
    account.client("iam").delete_user_policy(UserName="leaver", PolicyName="own")
    fleet.purge(account)
    wait("the restrictions in the target", lambda: set(Path(fleet.backups).rglob("*.restrictions")) - saved)
    recover_directory(fleet, "--from-cells")

    fleet.run("backup", "restore", account.id, "--yes")

    wait("the user's key", lambda: outcome(user.client("sts").get_caller_identity) == OK)
    assert outcome(user.s3.list_buckets) == DENIED
