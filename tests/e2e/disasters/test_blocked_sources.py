"""A queue's policy has shut out a bucket or topic that was not connected to it at the time."""

import json

import pytest
from support.disasters import lose
from support.fleet import one_cell, wait
from support.policies import allow, deny, policy
from support.unsent import bring_back_first_cell, fail_over_unnoticed

pytestmark = [pytest.mark.release, one_cell]


class Queue:
    def __init__(self, account, name):
        self.sqs = account.client("sqs")
        self.url = self.sqs.create_queue(QueueName=name)["QueueUrl"]
        self.arn = f"arn:aws:sqs:us-east-1:{account.id}:{name}"

    def set_policy(self, effect, service):
        statement = effect("sqs:SendMessage", self.arn, Principal={"Service": f"{service}.amazonaws.com"})
        self.sqs.set_queue_attributes(QueueUrl=self.url, Attributes={"Policy": policy(statement)})

    def has_messages(self):
        return "Messages" in self.sqs.receive_message(QueueUrl=self.url)


def test_late_denial_stops_a_new_subscription(fleet, account):
    sns = account.client("sns")
    queues = [Queue(account, name) for name in ("closed", "open")]
    fleet.standby(account)
    fail_over_unnoticed(fleet, account, lambda: queues[0].set_policy(deny, "sns"))
    topic = sns.create_topic(Name="news")["TopicArn"]
    for queue in queues:
        sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue.arn)

    bring_back_first_cell(fleet)

    sns.publish(TopicArn=topic, Message="secret")
    assert [queue.has_messages() for queue in queues] == [False, True]


def test_bucket_that_comes_back_has_lost_its_permission_to_notify(fleet, account):
    queue = Queue(account, "events")
    queue.set_policy(allow, "s3")
    account.bucket("data")
    rule = {"QueueArn": queue.arn, "Events": ["s3:ObjectCreated:*"]}
    account.s3.put_bucket_notification_configuration(Bucket="data", NotificationConfiguration={"QueueConfigurations": [rule]})
    queue.sqs.purge_queue(QueueUrl=queue.url)

    lose(fleet, account, lambda: (account.s3.delete_bucket(Bucket="data"), queue.set_policy(allow, "sns")), "rewind")

    wait("the bucket", lambda: account.fill("data", 1))
    assert not queue.has_messages()
    queue.set_policy(allow, "s3")
    account.fill("data", 1)
    assert queue.has_messages()


def test_topic_keeps_sending_if_both_versions_of_the_policy_allow_it(fleet, account):
    sns = account.client("sns")
    queue = Queue(account, "feed")
    grant = policy(allow("sqs:SendMessage", queue.arn, Principal={"AWS": "*"}))
    queue.sqs.set_queue_attributes(QueueUrl=queue.url, Attributes={"Policy": grant})
    topic = sns.create_topic(Name="news")["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue.arn)

    lose(fleet, account, lambda: queue.set_policy(allow, "sns"))

    sns.publish(TopicArn=topic, Message="news")
    assert queue.has_messages()


def test_topic_keeps_sending_to_a_queue_that_was_created_again_without_a_policy(fleet, account):
    sns = account.client("sns")
    queue = Queue(account, "feed")
    queue.set_policy(allow, "sns")
    topic = sns.create_topic(Name="news")["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue.arn)

    lose(fleet, account, lambda: (queue.sqs.delete_queue(QueueUrl=queue.url), Queue(account, "feed")))

    sns.publish(TopicArn=topic, Message="news")
    assert queue.has_messages()


def test_admitting_a_bucket_to_one_queue_does_not_admit_it_to_another(fleet, account):
    closed, other = (Queue(account, name) for name in ("closed", "other"))
    for queue in (closed, other):
        queue.set_policy(allow, "s3")
    account.bucket("data")
    rules = [{"QueueArn": queue.arn, "Events": [f"s3:Object{event}:*"]} for queue, event in [(closed, "Created"), (other, "Removed")]]
    account.s3.put_bucket_notification_configuration(Bucket="data", NotificationConfiguration={"QueueConfigurations": rules})
    closed.sqs.purge_queue(QueueUrl=closed.url)

    def change():
        other.set_policy(deny, "s3")
        other.set_policy(allow, "s3")
        account.s3.delete_bucket(Bucket="data")
        closed.set_policy(allow, "sns")

    lose(fleet, account, change, "rewind")

    wait("the bucket", lambda: account.fill("data", 1))
    assert not closed.has_messages()


def test_blocked_subscription_keeps_its_latest_dead_letter_queue(fleet, account):
    sns = account.client("sns")
    feed, first, second = queues = [Queue(account, name) for name in ("feed", "first", "second")]
    topic = sns.create_topic(Name="news")["TopicArn"]
    arn = sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=feed.arn)["SubscriptionArn"]

    def redrive(to):
        value = json.dumps({"deadLetterTargetArn": to.arn})
        sns.set_subscription_attributes(SubscriptionArn=arn, AttributeName="RedrivePolicy", AttributeValue=value)

    redrive(first)
    lose(fleet, account, lambda: (redrive(second), feed.set_policy(deny, "sns")))

    sns.publish(TopicArn=topic, Message="news")
    assert [queue.has_messages() for queue in queues] == [False, False, True]
