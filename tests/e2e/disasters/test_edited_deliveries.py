"""Subscriptions and notification rules were replaced or edited before a recovery."""

import json
from contextlib import ExitStack

import pytest
from support.disasters import back_up, health, lose
from support.fleet import one_cell, wait
from support.outside import Outside
from support.policies import allow, policy
from support.unsent import (
    bring_back_first_cell,
    fail_over_unnoticed,
)


def said(fleet, account):
    outputs = [fleet.run("account", verb, account.id, check=False).output for verb in ("timers", "unsent")]
    return "\n".join([*outputs, health(fleet)])


def queue(sqs, name):
    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    return url, sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]["QueueArn"]


def drain(sqs, url):
    bodies = []
    while batch := sqs.receive_message(QueueUrl=url, WaitTimeSeconds=1, VisibilityTimeout=600).get("Messages"):
        bodies += [message["Body"] for message in batch]
    return sorted(bodies)


class Webhook:
    """A receiver that accepts confirmations, but no messages."""

    def __init__(self, stack, fleet, account):
        self.sns, self.tokens = account.client("sns"), []
        self.origin = f"http://127.0.0.1:{Outside(stack, fleet.dir).mock(self.answer)}"
        fleet.run("setting", "set", "cell.webhook-hosts", self.origin, "--bake-seconds", 0)
        self.topic = self.sns.create_topic(Name="news")["TopicArn"]
        self.subscribe()

    def answer(self, request):
        if token := json.loads(request.body).get("Token"):
            self.tokens.append(token)
        return 204 if token else 503, {}, ""

    def subscribe(self):
        self.tokens.clear()
        target = {"TopicArn": self.topic, "Protocol": "http", "Endpoint": f"{self.origin}/"}
        self.arn = wait("it", lambda: self.sns.subscribe(**target, ReturnSubscriptionArn=True))["SubscriptionArn"]
        wait("the token", lambda: self.tokens)
        self.sns.confirm_subscription(TopicArn=self.topic, Token=self.tokens[-1])

    def pending(self):
        listed = self.sns.list_subscriptions_by_topic(TopicArn=self.topic)["Subscriptions"]
        found = [self.sns.get_subscription_attributes(SubscriptionArn=one["SubscriptionArn"]) for one in listed]
        return [int(one["Attributes"]["BulkheadPendingMessages"]) for one in found]


@pytest.fixture
def hook(fleet, account):
    with ExitStack() as stack:
        yield Webhook(stack, fleet, account)


@pytest.mark.release
@one_cell
def test_unsent_rotation_of_a_webhook_secret_spares_later_messages(fleet, account, hook):
    def rotate():
        hook.sns.unsubscribe(SubscriptionArn=hook.arn)
        hook.subscribe()

    fleet.standby(account)
    fail_over_unnoticed(fleet, account, rotate)
    hook.sns.publish(TopicArn=hook.topic, Message="order")
    assert hook.pending() == [1]
    bring_back_first_cell(fleet)
    wait("the warning", lambda: "deletes its messages" in said(fleet, account))
    assert hook.pending() == []
    hook.subscribe()
    fleet.run("account", "timers", account.id, "--confirm", "--restore-access", "--yes")
    wait("the pending message", lambda: sum(hook.pending()) == 1)


@pytest.mark.release
@one_cell
def test_queue_that_was_recreated_and_resubscribed_unsent_gets_all_messages(fleet, account):
    sqs, sns = account.client("sqs"), account.client("sns")
    topic = sns.create_topic(Name="news")["TopicArn"]
    url, arn = queue(sqs, "jobs")
    target = {"TopicArn": topic, "Protocol": "sqs", "Endpoint": arn, "Attributes": {"RawMessageDelivery": "true"}}
    first = sns.subscribe(**target)["SubscriptionArn"]

    def replace():
        sns.unsubscribe(SubscriptionArn=first)
        sqs.delete_queue(QueueUrl=url)
        queue(sqs, "jobs")
        sns.subscribe(**target)
        sns.publish(TopicArn=topic, Message="1")

    fleet.standby(account)
    fail_over_unnoticed(fleet, account, replace)
    sns.subscribe(**target)
    sns.publish(TopicArn=topic, Message="2")
    bring_back_first_cell(fleet)
    sns.publish(TopicArn=topic, Message="3")
    assert drain(sqs, url) == ["1", "2", "3"], said(fleet, account)


@pytest.mark.release
@one_cell
@pytest.mark.parametrize(("before", "after"), [("in/a/", "in/"), ("in/", "in/a/")])
def test_notification_keeps_the_common_part_of_its_filters_after_a_cell_recovery(fleet, account, before, after):
    sqs = account.client("sqs")
    url, arn = queue(sqs, "jobs")
    account.bucket("data")
    grant = allow("sqs:SendMessage", arn, Principal={"Service": "s3.amazonaws.com"})
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": policy(grant)})

    def notify(prefix):
        rule = {"Id": "new", "QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}
        rule["Filter"] = {"Key": {"FilterRules": [{"Name": "prefix", "Value": prefix}]}}
        rules = {"QueueConfigurations": [rule]}
        account.s3.put_bucket_notification_configuration(Bucket="data", NotificationConfiguration=rules)

    def is_announced(name):
        account.s3.put_object(Bucket="data", Key=f"in/{name}")
        return name in str(drain(sqs, url))

    notify(before)
    assert is_announced("a/earlier")
    lose(fleet, account, lambda: notify(after))
    assert is_announced("a/later"), said(fleet, account)
    assert not is_announced("b/later")


@pytest.mark.release
@one_cell
@pytest.mark.parametrize("seconds", ["345600", "1209600"])
def test_recreated_queue_keeps_its_longer_retention(fleet, account, seconds):
    sqs = account.client("sqs")
    url = sqs.create_queue(QueueName="jobs", Attributes={"MessageRetentionPeriod": "60"})["QueueUrl"]

    def recreate():
        sqs.delete_queue(QueueUrl=url)
        sqs.create_queue(QueueName="jobs", Attributes={"MessageRetentionPeriod": seconds})

    lose(fleet, account, recreate)
    attributes = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
    assert attributes["MessageRetentionPeriod"] == seconds


@pytest.mark.release
@one_cell
def test_access_logs_keep_their_latest_prefix(fleet, account):
    def log_to(prefix):
        status = {"LoggingEnabled": {"TargetBucket": "logs", "TargetPrefix": prefix}}
        account.s3.put_bucket_logging(Bucket="data", BucketLoggingStatus=status)

    for name in ("data", "logs"):
        account.bucket(name)
    log_to("old/")
    lose(fleet, account, lambda: log_to("new/"), "rewind")
    assert account.s3.get_bucket_logging(Bucket="data")["LoggingEnabled"]["TargetPrefix"] == "new/"


@pytest.mark.release
@one_cell
def test_replication_keeps_a_narrower_prefix_and_an_exception_for_delete_markers(fleet, account):
    for name in ("data", "copy"):
        account.bucket(name, versions=True)
    account.replicate("data", "copy")

    def configuration():
        return account.s3.get_bucket_replication(Bucket="data")["ReplicationConfiguration"]

    def replicate(markers_by_prefix):
        rules = [
            {
                "Priority": len(prefix),
                "Status": "Enabled",
                "Filter": {"Prefix": prefix},
                "DeleteMarkerReplication": {"Status": markers},
                "Destination": {"Bucket": "arn:aws:s3:::copy"},
            }
            for prefix, markers in markers_by_prefix.items()
        ]
        account.s3.put_bucket_replication(Bucket="data", ReplicationConfiguration=configuration() | {"Rules": rules})

    replicate({"in/": "Enabled"})
    lose(fleet, account, lambda: replicate({"in/a/": "Enabled", "in/a/archive/": "Disabled"}), "rewind")

    rules = configuration()["Rules"]
    assert {rule["Status"] for rule in rules} == {"Enabled"}
    assert max(rules, key=lambda rule: rule["Priority"])["DeleteMarkerReplication"]["Status"] == "Disabled"
    assert min(rule["Filter"]["Prefix"] for rule in rules) == "in/a/"
    account.s3.put_bucket_replication(Bucket="data", ReplicationConfiguration=configuration())


@pytest.mark.release
@one_cell
def test_webhook_of_a_purged_account_is_restored_with_its_messages(fleet, account, hook):
    hook.sns.publish(TopicArn=hook.topic, Message="pending")
    back_up(fleet, account)
    fleet.purge(account)

    fleet.run("backup", "restore", account.id, "--yes")

    wait("the account", account.s3.list_buckets)
    assert hook.pending() == [1]
