"""Resources change again before an operator has reviewed the access that they lost."""

import pytest
from support.disasters import back_up, fetch_restrictions, health, lose, rewind_target
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell, wait
from support.identities import create_user
from support.policies import allow, deny_if, policy
from support.unsent import bring_back_first_cell, fail_over_unnoticed, fail_over_without

pytestmark = [pytest.mark.release, one_cell]
CHANGES = {
    "rename": lambda iam: iam.update_user(UserName="app", NewUserName="renamed"),
    "attach": lambda iam: iam.attach_user_policy(UserName="app", PolicyArn="arn:aws:iam::aws:policy/AmazonS3FullAccess"),
}


def restore_access(fleet, account):
    fleet.run("account", "timers", account.id, "--confirm", "--restore-access", "--yes")


@pytest.mark.parametrize("change", CHANGES)
def test_user_stays_listed_while_it_is_locked_out(fleet, account, change):
    iam = account.client("iam")
    user = create_user(account, "app", policy(allow(), deny_if("*", {"StringEquals": {"aws:username": "other"}})))
    lose(fleet, account, lambda: CHANGES["rename"](iam))
    assert outcome(user.s3.list_buckets) == DENIED

    CHANGES[change](iam)

    assert fleet.json("account", "timers", account.id)[0]["withdrawn_access"]
    restore_access(fleet, account)
    wait("the access", user.s3.list_buckets)


def test_withdrawals_that_arrive_separately_are_undone_together(fleet, account):
    iam = account.client("iam")
    create_user(account, "app", policy(allow("s3:*")))
    iam.put_user_policy(UserName="app", PolicyName="queues", PolicyDocument=policy(allow("sqs:*")))
    fleet.standby(account)

    def withdraw():
        iam.delete_user_policy(UserName="app", PolicyName="own")
        fetch_restrictions(fleet, account)
        fleet.control_plane("stop")
        iam.delete_user_policy(UserName="app", PolicyName="queues")
        fleet.nodes("kill", "c1")
        fleet.control_plane("start")

    fail_over_without(fleet, account, withdraw)
    bring_back_first_cell(fleet)
    assert iam.list_user_policies(UserName="app")["PolicyNames"] == []

    restore_access(fleet, account)

    assert iam.list_user_policies(UserName="app")["PolicyNames"] == ["own", "queues"]


def test_rewind_does_not_undo_a_late_revocation_from_an_edited_statement(fleet, account):
    iam = account.client("iam")
    user = create_user(account, "app", policy(allow(["s3:*", "sqs:*"])))
    fleet.run("account", "undo-log", account.id, "--days", 1)
    fleet.standby(account)

    def set_actions(*actions):
        iam.put_user_policy(UserName="app", PolicyName="own", PolicyDocument=policy(allow(actions)))

    fail_over_unnoticed(fleet, account, lambda: set_actions("sqs:*"))
    set_actions("s3:*", "sqs:*", "sns:*")
    before = rewind_target(fleet, account)
    iam.put_user_policy(UserName="app", PolicyName="keys", PolicyDocument=policy(allow("kms:*")))
    bring_back_first_cell(fleet)

    fleet.run("account", "rewind", account.id, "--at", before, "--yes")

    assert [outcome(user.s3.list_buckets), outcome(user.client("sqs").list_queues)] == [DENIED, OK]


def test_backup_with_lost_writes_is_listed_until_it_is_confirmed(fleet, account):
    account.bucket("data")
    fleet.standby(account)

    def write_and_back_up():
        account.fill("data", 1)
        back_up(fleet, account)

    def listed():
        return fleet.json("account", "timers", account.id)[0].get("newer_backups")

    fail_over_without(fleet, account, write_and_back_up)
    back_up(fleet, account)

    wait("the backup to be listed", listed)
    wait("the warning", lambda: f"account timers {account.id}" in health(fleet))
    fleet.run("account", "timers", account.id, "--confirm", "--yes")
    back_up(fleet, account)
    assert not listed()


def test_enabling_a_key_cancels_only_a_known_disabling(fleet, account):
    iam = account.client("iam")
    user = create_user(account, "app", policy(allow()))
    fleet.standby(account)

    def set_status(status):
        iam.update_access_key(UserName="app", AccessKeyId=user.key["access_key_id"], Status=status)

    def status():
        return iam.list_access_keys(UserName="app")["AccessKeyMetadata"][0]["Status"]

    fail_over_unnoticed(fleet, account, lambda: set_status("Inactive"))
    set_status("Inactive")
    set_status("Active")

    bring_back_first_cell(fleet)

    assert status() == "Inactive"
    set_status("Active")
    fetch_restrictions(fleet, account)
    assert status() == "Active"


def test_queue_stays_listed_when_its_account_is_resumed(fleet, account):
    sqs = account.client("sqs")
    user = create_user(account, "app")
    grant = policy(allow("sqs:*", Principal={"AWS": f"arn:aws:iam::{account.id}:user/app"}))
    url = sqs.create_queue(QueueName="jobs", Attributes={"Policy": grant})["QueueUrl"]
    lose(fleet, account, lambda: sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": ""}))

    for verb in ("suspend", "resume"):
        fleet.run("account", verb, account.id)

    assert "queue jobs" in fleet.run("account", "timers", account.id).output
    fleet.run("account", "timers", account.id, "--confirm", "--restore-access")
    wait("the access", lambda: user.client("sqs").list_queue_tags(QueueUrl=url))
