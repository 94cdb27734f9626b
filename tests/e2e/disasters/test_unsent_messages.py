"""Messages that a failover has left behind are delivered, or can be given up."""

import json
import time
from contextlib import ExitStack

import pytest
from support.disasters import fetch_restrictions
from support.fleet import one_cell, wait
from support.outside import Outside
from support.unsent import bring_back_first_cell, fail_over_unnoticed, fail_over_without

pytestmark = [pytest.mark.release, one_cell]
RETENTION_SECONDS = 60
# The expiry job would have run several times by then.
GRACE_SECONDS = 15
LISTED_MAX = 10_000


def test_returning_cell_expires_no_message_before_it_is_fenced(fleet, account):
    sqs = account.client("sqs")
    url = sqs.create_queue(QueueName="jobs", Attributes={"MessageRetentionPeriod": str(RETENTION_SECONDS)})["QueueUrl"]
    fleet.standby(account)
    fail_over_without(fleet, account, lambda: sqs.send_message(QueueUrl=url, MessageBody="job"))
    overdue = time.time() + RETENTION_SECONDS + GRACE_SECONDS

    fleet.control_plane("stop")
    fleet.nodes("start", "c1")
    wait("the end of the retention period", lambda: time.time() > overdue)
    fleet.control_plane("start")
    fleet.caught_up()

    assert [message["Body"] for message in sqs.receive_message(QueueUrl=url).get("Messages", [])] == ["job"]


def test_confirming_a_webhook_again_keeps_its_saved_messages(fleet, account):
    sns = account.client("sns")
    tokens = []

    def answer(request):
        token = json.loads(request.body).get("Token")
        tokens.append(token)
        return 204 if token else 503, {}, ""

    def confirm_and_publish():
        sns.confirm_subscription(TopicArn=topic, Token=tokens[0])
        sns.publish(TopicArn=topic, Message="news")

    with ExitStack() as stack:
        origin = f"http://127.0.0.1:{Outside(stack, fleet.dir).mock(answer)}"
        fleet.run("setting", "set", "cell.webhook-hosts", origin, "--bake-seconds", 0)
        topic = sns.create_topic(Name="news")["TopicArn"]
        retries = json.dumps({"healthyRetryPolicy": {"minDelayTarget": 3600, "maxDelayTarget": 3600}})
        webhook = {"Protocol": "http", "Endpoint": f"{origin}/", "Attributes": {"DeliveryPolicy": retries}}
        created = wait("the setting", lambda: sns.subscribe(TopicArn=topic, ReturnSubscriptionArn=True, **webhook))
        wait("the confirmation request", lambda: tokens)
        fleet.standby(account)
        fail_over_without(fleet, account, confirm_and_publish)
        fleet.nodes("start", "c1")
        fleet.caught_up()

        confirm_and_publish()

        attributes = sns.get_subscription_attributes(SubscriptionArn=created["SubscriptionArn"])["Attributes"]
        assert attributes["BulkheadPendingMessages"] == "2"


def test_any_number_of_unsent_messages_can_be_abandoned(fleet, account):
    sqs = account.client("sqs")
    batch = [{"Id": str(number), "MessageBody": "job"} for number in range(10)]
    fleet.standby(account)

    def fill_new_queue():
        url = sqs.create_queue(QueueName="jobs")["QueueUrl"]
        for _ in range(LISTED_MAX // len(batch) + 1):
            wait("a batch", lambda: sqs.send_message_batch(QueueUrl=url, Entries=batch))

    fail_over_without(fleet, account, fill_new_queue)
    fleet.nodes("start", "c1")

    wait("the command", lambda: fleet.run("account", "unsent", account.id, "--abandon", "--yes"))
    fleet.caught_up()


def test_failover_neither_shortens_retention_nor_resumes_a_removed_redrive_policy(fleet, account):
    sqs = account.client("sqs")
    partner = sqs.create_queue(QueueName="partner")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=partner, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    redrive = json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1})
    before = {"MessageRetentionPeriod": "60", "RedrivePolicy": redrive}
    url = sqs.create_queue(QueueName="jobs", Attributes=before)["QueueUrl"]
    fleet.standby(account)

    def reconfigure():
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"MessageRetentionPeriod": "86400", "RedrivePolicy": ""})
        fetch_restrictions(fleet, account)

    fail_over_without(fleet, account, reconfigure)

    after = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=list(before))["Attributes"]
    assert after == {"MessageRetentionPeriod": "86400"}


def test_message_that_went_to_a_removed_dead_letter_queue_returns(fleet, account):
    sqs = account.client("sqs")
    dead = sqs.create_queue(QueueName="dead")["QueueUrl"]
    redrive = {"deadLetterTargetArn": f"arn:aws:sqs:us-east-1:{account.id}:dead", "maxReceiveCount": 1}
    jobs = sqs.create_queue(QueueName="jobs", Attributes={"RedrivePolicy": json.dumps(redrive)})["QueueUrl"]
    sqs.send_message(QueueUrl=jobs, MessageBody="job")
    fleet.standby(account)

    def peek(url):
        return sqs.receive_message(QueueUrl=url, VisibilityTimeout=0).get("Messages")

    fail_over_unnoticed(fleet, account, lambda: sqs.set_queue_attributes(QueueUrl=jobs, Attributes={"RedrivePolicy": ""}))
    wait("the dead letter", lambda: not peek(jobs) and peek(dead))
    sqs.purge_queue(QueueUrl=dead)

    bring_back_first_cell(fleet)

    assert peek(jobs)
