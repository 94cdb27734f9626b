"""An account is forced back to a cell that has changes which it never sent."""

import pytest
from support.errors import DENIED, OK, outcome
from support.fleet import one_cell, wait
from support.identities import create_user
from support.policies import allow, policy, tags
from support.sessions import assume, client, role, tenant
from support.unsent import fail_over, fail_over_unnoticed, force_failback

pytestmark = [pytest.mark.release, one_cell]


def test_requests_that_changed_nothing_withdraw_unsent_access(fleet):
    account = tenant(fleet, "data")
    iam, sns = account.iam, account.client("sns")
    finance = policy(allow(Condition={"StringEquals": {"aws:PrincipalTag/team": "finance"}}))
    users = {name: create_user(account, name, finance) for name in ("untagged", "retagged", "stayer")}
    iam.tag_user(UserName="retagged", Tags=tags(team="sales"))
    role_name = role(account).split("/")[1]
    account.client("sqs").create_queue(QueueName="feed")
    topic = f"arn:aws:sns:us-east-1:{account.id}:news"
    fleet.standby(account)

    def grant():
        for name in users:
            iam.tag_user(UserName=name, Tags=tags(team="finance"))
        iam.update_role(RoleName=role_name, MaxSessionDuration=7200)
        sns.create_topic(Name="news")
        sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=f"arn:aws:sqs:us-east-1:{account.id}:feed")

    fail_over_unnoticed(fleet, account, grant)
    iam.untag_user(UserName="untagged", TagKeys=["team"])
    iam.tag_user(UserName="retagged", Tags=tags(team="sales"))
    iam.update_role(RoleName=role_name, MaxSessionDuration=3600)
    sns.delete_topic(TopicArn=topic)

    force_failback(fleet, account)

    assert [outcome(user.s3.list_buckets) for user in users.values()] == [DENIED, DENIED, OK]
    assert iam.get_role(RoleName=role_name)["Role"]["MaxSessionDuration"] == 3600
    assert sns.list_subscriptions()["Subscriptions"] == []


def test_session_that_a_deleted_key_obtained_in_the_other_cell_ends(fleet):
    account = tenant(fleet, "data")
    leaver, stayer = (create_user(account, name, policy(allow())) for name in ("leaver", "stayer"))
    arn = role(account)
    fleet.standby(account)
    key = leaver.key["access_key_id"]
    fail_over_unnoticed(fleet, account, lambda: account.iam.delete_access_key(UserName="leaver", AccessKeyId=key))
    undue, proper = (client(account, assume(user.client("sts"), arn)) for user in (leaver, stayer))

    force_failback(fleet, account)

    wait("the other session", proper.list_buckets)
    assert outcome(undue.list_buckets) != OK
    assert "sessions and share links" in fleet.run("account", "timers", account.id).output


def test_other_changes_of_a_queue_do_not_withdraw_its_unsent_policy(fleet, account):
    sqs = account.client("sqs")
    url = sqs.create_queue(QueueName="jobs")["QueueUrl"]
    user = create_user(account, "app")
    grant = policy(allow("sqs:*", Principal={"AWS": f"arn:aws:iam::{account.id}:user/app"}))
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": grant}))
    sqs.tag_queue(QueueUrl=url, Tags={"cost": "1"})
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"MessageRetentionPeriod": "600"})

    force_failback(fleet, account)

    assert outcome(user.client("sqs").receive_message, QueueUrl=url) == OK


def test_inline_policy_overrides_only_the_unsent_one_with_its_name(fleet, account):
    def put(user, name, action):
        account.client("iam").put_user_policy(UserName=user, PolicyName=name, PolicyDocument=policy(allow(action)))

    users = {name: create_user(account, name) for name in ("same", "other")}
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: [put(name, "same", "s3:*") for name in users])
    for name in users:
        put(name, name, "sqs:*")

    force_failback(fleet, account)

    assert [outcome(user.s3.list_buckets) for user in users.values()] == [DENIED, OK]


def test_restated_retention_period_overrides_an_unsent_one(fleet, account):
    sqs = account.client("sqs")
    long, short = ({"MessageRetentionPeriod": seconds} for seconds in ("345600", "60"))
    url = sqs.create_queue(QueueName="jobs", Attributes=long)["QueueUrl"]
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: sqs.set_queue_attributes(QueueUrl=url, Attributes=short))
    sqs.set_queue_attributes(QueueUrl=url, Attributes=long)

    force_failback(fleet, account)

    assert sqs.get_queue_attributes(QueueUrl=url, AttributeNames=list(long))["Attributes"] == long


def test_unsubscribing_and_deleting_a_group_withdraw_unsent_access(fleet, account):
    iam, sns = account.client("iam"), account.client("sns")
    user = create_user(account, "app")
    iam.create_group(GroupName="dev")
    topic = sns.create_topic(Name="news")["TopicArn"]
    account.client("sqs").create_queue(QueueName="feed")
    subscription = {}
    fleet.standby(account)

    def grant():
        iam.put_group_policy(GroupName="dev", PolicyName="own", PolicyDocument=policy(allow()))
        iam.add_user_to_group(GroupName="dev", UserName="app")
        subscription.update(sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=f"arn:aws:sqs:us-east-1:{account.id}:feed"))

    fail_over_unnoticed(fleet, account, grant)
    iam.delete_group(GroupName="dev")
    sns.unsubscribe(SubscriptionArn=subscription["SubscriptionArn"])

    force_failback(fleet, account)

    assert (outcome(user.s3.list_buckets), sns.list_subscriptions()["Subscriptions"]) == (DENIED, [])


def test_session_that_exceeds_an_unsent_maximum_duration_ends(fleet):
    account = tenant(fleet, "data")
    user = create_user(account, "app", policy(allow()))
    arn = role(account)
    name = arn.split("/")[1]
    account.iam.update_role(RoleName=name, MaxSessionDuration=43200)
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: account.iam.update_role(RoleName=name, MaxSessionDuration=3600))
    session = client(account, assume(user.client("sts"), arn, DurationSeconds=43200))

    fleet.nodes("kill", "c3")
    fleet.nodes("start", "c1")
    fail_over(fleet, account, "c1")

    assert outcome(session.list_buckets) == "InvalidToken"
