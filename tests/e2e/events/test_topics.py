"""SNS: topics, their permissions, and delivery to queues and to webhooks on loopback."""

import base64
import hmac
import json
import re
import threading
import time
import uuid
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
from botocore.exceptions import ClientError
from support.fleet import code, wait
from support.identities import create_user
from support.outside import Outside

pytestmark = pytest.mark.any_endpoint

URL_SECRET = "secret-in-the-url"
PASSWORD = "password-of-the-webhook"
BASIC_LOGIN = base64.b64encode(f"name:{PASSWORD}".encode()).decode()


def refused(expected, call, mentions="", **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        found = error
    else:
        raise AssertionError(f"accepted: {arguments}")
    assert code(found) == expected and mentions in str(found) and URL_SECRET not in str(found), found


def policy(**statement):
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Resource": "*"} | statement]})


def retries(**fields):
    return json.dumps({"healthyRetryPolicy": {"maxDelayTarget": 1} | fields})


class Queue:
    def __init__(self, site, name):
        self.sqs = site.sqs
        self.url = self.sqs.create_queue(QueueName=name)["QueueUrl"]
        self.arn = self.sqs.get_queue_attributes(QueueUrl=self.url, AttributeNames=["QueueArn"])["Attributes"][
            "QueueArn"
        ]
        self.redrive = json.dumps({"deadLetterTargetArn": self.arn})

    def take(self):
        return wait(
            "a message",
            lambda: self.sqs.receive_message(
                QueueUrl=self.url, AttributeNames=["All"], MessageAttributeNames=["All"], VisibilityTimeout=900
            ).get("Messages"),
        )[0]


class Hook:
    """A subscribed endpoint. It answers with `status` as soon as `gate` is set."""

    def __init__(self, site, name, topic=None, origin=None, status=204, **attributes):
        self.site, self.topic, self.status, self.requests, self.gate = (
            site,
            topic or site.topic(name),
            status,
            [],
            threading.Event(),
        )
        self.gate.set()
        path, origin = f"/{name}?key={URL_SECRET}", origin or site.https
        site.hooks[path] = self
        self.arguments = {"TopicArn": self.topic, "Protocol": origin.split(":")[0], "Endpoint": origin + path}
        self.arn = site.sns.subscribe(**self.arguments, Attributes=attributes, ReturnSubscriptionArn=True)[
            "SubscriptionArn"
        ]
        self.key = base64.b64decode(self["BulkheadSigningSecret"].removeprefix("whsec_"))

    def __getitem__(self, name):
        return self.site.sns.get_subscription_attributes(SubscriptionArn=self.arn)["Attributes"][name]

    def take(self):
        request = wait("a request", lambda: self.requests).pop(0)
        signed = f"{request.headers['webhook-id']}.{request.headers['webhook-timestamp']}.".encode() + request.body
        assert (
            request.headers["webhook-signature"]
            == "v1," + base64.b64encode(hmac.digest(self.key, signed, "sha256")).decode()
        )
        assert abs(int(request.headers["webhook-timestamp"]) - request.time) < 300
        return request

    def confirmed(self):
        assert (
            self.site.sns.confirm_subscription(TopicArn=self.topic, Token=json.loads(self.take().body)["Token"])[
                "SubscriptionArn"
            ]
            == self.arn
        )
        return self

    def publish(self, text):
        return self.site.sns.publish(TopicArn=self.topic, Message=text)["MessageId"]

    def drained(self):
        wait("all deliveries", lambda: self["BulkheadPendingMessages"] == "0")


class Site:
    def __init__(self, stack, fleet):
        self.fleet, self.hooks, self.paths, outside = fleet, {}, set(), Outside(stack, fleet.dir)
        port = outside.mock(self.answer)
        tls, self.http = outside.tls(port), f"http://127.0.0.1:{port}"
        # All of these lead to the mock. The certificate does not cover `localhost`.
        hosts = "127.0.0.1", "hooks.outside.test", "direct.outside.test", "localhost"
        self.https, self.proxied, self.rebound, self.untrusted = (f"https://{host}:{tls}" for host in hosts)
        fleet.env = outside.env
        fleet.up({})
        self.account = fleet.account("team")
        self.sns, self.sqs = map(self.account.client, ("sns", "sqs"))

    def answer(self, request):
        self.paths.add(request.path)
        hook, request.time = self.hooks[request.path], time.time()
        request.status = hook.status
        hook.requests.append(request)
        hook.gate.wait()
        return request.status, {"location": f"{self.http}/redirected"}, ""

    def topic(self, name):
        return self.sns.create_topic(Name=name)["TopicArn"]

    def allow(self, *origins):
        before = max(self.settings_versions())
        self.fleet.run("setting", "set", "cell.webhook-hosts", ",".join(origins), "--bake-seconds", 0)
        wait("every node to have the setting", lambda: min(self.settings_versions()) > before)

    def settings_versions(self):
        for node in Path(self.fleet.data, "run").glob("c[12]-[123].json"):
            with closing(HTTPConnection(json.loads(node.read_text())["addresses"]["admin"])) as connection:
                connection.request("GET", "/metrics")
                yield float(re.search(rb"\nbulkhead_setting_version\S* (\S+)", connection.getresponse().read())[1])

    def visit(self, url):
        """The status of an unsigned GET from the fleet."""
        origin = f"http://{self.fleet.s3_address}"
        assert url.startswith(origin + "/"), url
        with closing(HTTPConnection(self.fleet.s3_address)) as connection:
            connection.request("GET", url.removeprefix(origin))
            return connection.getresponse().status

    def last_failure(self, hook):
        return wait(
            "a failed attempt",
            lambda: re.search(
                f'{hook.arn}: [^"]*', self.fleet.run("cell", "jobs", self.account.cell(), "--json").stdout
            ),
        )[0]


def topics_keep_their_attributes_and_tags(site):
    sns, tags = site.sns, [{"Key": "a", "Value": "<&>"}, {"Key": "b", "Value": ""}]
    given = {"DisplayName": "News", "KmsMasterKeyId": "alias/aws/sns", "DeliveryPolicy": '{"http": {}}'}
    arn, again = (
        sns.create_topic(Name="news", Attributes=given | {"FifoTopic": "false"}, Tags=tags)["TopicArn"]
        for _ in range(2)
    )
    assert arn == again and sns.list_topics()["Topics"] == [{"TopicArn": arn}]
    shown = sns.get_topic_attributes(TopicArn=arn)["Attributes"]
    assert given.items() <= shown.items() and shown["Owner"] == site.account.id
    sns.set_topic_attributes(TopicArn=arn, AttributeName="Policy", AttributeValue=shown["Policy"])
    sns.add_permission(TopicArn=arn, Label="added", AWSAccountId=[site.account.id], ActionName=["Publish"])
    sns.remove_permission(TopicArn=arn, Label="Owner")
    assert [
        it["Sid"] for it in json.loads(sns.get_topic_attributes(TopicArn=arn)["Attributes"]["Policy"])["Statement"]
    ] == ["added"]
    sns.untag_resource(ResourceArn=arn, TagKeys=["b"])
    assert sns.list_tags_for_resource(ResourceArn=arn)["Tags"] == tags[:1]
    refused(
        "TagLimitExceeded", sns.tag_resource, ResourceArn=arn, Tags=[{"Key": str(n), "Value": ""} for n in range(50)]
    )
    refused("InvalidParameter", sns.create_topic, "already exists", Name="news", Attributes={"DisplayName": "Other"})
    refused("InvalidParameter", sns.create_topic, "FIFO", Name="news.fifo")
    refused("InvalidParameter", sns.create_topic, Name="a:b")
    effective = json.loads(shown["EffectiveDeliveryPolicy"])["http"]
    assert effective["defaultHealthyRetryPolicy"]["numRetries"] == 20 and "MaximumMessageSize" not in shown
    sns.set_topic_attributes(
        TopicArn=arn, AttributeName="DeliveryPolicy", AttributeValue=shown["EffectiveDeliveryPolicy"]
    )
    for name, value in {
        "KmsMasterKeyId": "alias/mine",
        "FifoTopic": "true",
        "DeliveryPolicy": "{",
        "MaximumMessageSize": "1048577",
        "SignatureVersion": "2",
    }.items():
        refused(
            "InvalidParameter", sns.set_topic_attributes, name, TopicArn=arn, AttributeName=name, AttributeValue=value
        )
    for wrong in (
        {"Message": ""},
        {"Message": "x" * (256 * 1024 + 1)},
        {"Subject": "a\nb"},
        {"MessageStructure": "xml"},
        {"MessageGroupId": "a b"},
        {"MessageDeduplicationId": "d"},
        *(
            {"MessageStructure": "json", "Message": text}
            for text in (
                "m",
                '["a", "b", "c", "d"]',
                '{"default": ""}',
                '{"sqs": "a"}',
                '{"default": 1}',
                '{"default": "a", "default": "b"}',
                r'{"default": "a", "sqs": "\u0000"}',
            )
        ),
    ):
        refused("InvalidParameter", sns.publish, **{"TopicArn": arn, "Message": "m"} | wrong)
    refused(
        "BatchRequestTooLong",
        sns.publish_batch,
        TopicArn=arn,
        PublishBatchRequestEntries=[{"Id": n, "Message": "x" * 140_000} for n in "ab"],
    )
    refused("InvalidParameter", sns.subscribe, "email", TopicArn=arn, Protocol="email", Endpoint="a@example.org")
    for _ in range(2):
        sns.delete_topic(TopicArn=arn)
    refused("NotFound", sns.publish, TopicArn=arn, Message="m")
    refused("ResourceNotFound", sns.list_tags_for_resource, ResourceArn=arn)


def messages_fan_out_to_queues(site):
    sns, topic, (wrapped, raw, dead) = (
        site.sns,
        site.topic("fan"),
        (Queue(site, name) for name in ("wrapped", "raw", "orphans")),
    )
    to = {"TopicArn": topic, "Protocol": "sqs"}
    first, again = (sns.subscribe(**to, Endpoint=wrapped.arn)["SubscriptionArn"] for _ in range(2))
    sns.subscribe(**to, Endpoint=raw.arn, Attributes={"RawMessageDelivery": "true", "RedrivePolicy": dead.redrive})
    refused(
        "InvalidParameter",
        sns.subscribe,
        "FilterPolicy",
        **to,
        Endpoint=dead.arn,
        Attributes={"FilterPolicy": '{"a": ["b"]}'},
    )
    refused("InvalidParameter", sns.subscribe, "standard queue", **to, Endpoint=dead.arn + ".fifo")
    missing = {"RedrivePolicy": dead.redrive.replace("orphans", "missing")}
    refused("InvalidParameter", sns.subscribe, "does not exist", **to, Endpoint=dead.arn, Attributes=missing)
    attributes, text = {"bytes": {"DataType": "Binary", "BinaryValue": b"\xff\0"}}, 'é "+&\n'
    sent = sns.publish(TopicArn=topic, Message=text, Subject="hello", MessageAttributes=attributes)["MessageId"]
    envelope, message = json.loads(wrapped.take()["Body"]), raw.take()
    assert envelope.pop("Timestamp") and envelope.pop("MessageAttributes") == {
        "bytes": {"Type": "Binary", "Value": "/wA="}
    }
    assert envelope == {
        "Type": "Notification",
        "MessageId": sent,
        "TopicArn": topic,
        "Subject": "hello",
        "Message": text,
        "UnsubscribeURL": f"http://{site.fleet.s3_address}/?Action=Unsubscribe&SubscriptionArn={first}",
    }
    assert (message["Body"], message["MessageAttributes"]) == (text, attributes)
    sns.unsubscribe(SubscriptionArn=first)
    refused("NotFound", sns.get_subscription_attributes, SubscriptionArn=again)
    assert [it["Endpoint"] for it in sns.list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"]] == [raw.arn]
    site.sqs.delete_queue(QueueUrl=raw.url)
    batch = sns.publish_batch(
        TopicArn=topic, PublishBatchRequestEntries=[{"Id": "bad", "Message": ""}, {"Id": "good", "Message": "kept"}]
    )
    assert [[entry["Id"] for entry in batch[name]] for name in ("Failed", "Successful")] == [["bad"], ["good"]]
    assert dead.take()["Body"] == "kept" and not site.sqs.receive_message(QueueUrl=wrapped.url).get("Messages")


def queues_get_their_text_group_and_sender(site):
    sns, topic = site.sns, site.topic("texts")
    early = topic.replace(":sns:", ":sqs:")
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=early, Attributes={"RawMessageDelivery": "true"})
    queue = Queue(site, "texts")
    for texts, expected in (
        ({"default": "1", "https": "other", "email": "other"}, "1"),
        ({"default": "other", "sqs": "2"}, "2"),
        ({"default": "3", "sqs": {"not": "a string"}}, "3"),
    ):
        sent = sns.publish(TopicArn=topic, MessageStructure="json", Message=json.dumps(texts), MessageGroupId="tenant")
        message = queue.take()
        assert message["Body"] == expected
        assert message["Attributes"].items() >= {"MessageGroupId": "tenant", "SenderId": "sns.amazonaws.com"}.items()
        assert uuid.UUID(sent["MessageId"]).version == uuid.UUID(message["MessageId"]).version == 4

    largest = "x" * (1 << 20)
    sns.set_topic_attributes(TopicArn=topic, AttributeName="MaximumMessageSize", AttributeValue=str(len(largest)))
    sns.publish(TopicArn=topic, Message=largest)
    assert queue.take()["Body"] == largest
    refused("InvalidParameter", sns.publish, "MaximumMessageSize", TopicArn=topic, Message=largest + "x")


def subscriptions_are_limited_and_listed_in_pages(site):
    sns, topics, queues = (
        site.sns,
        [site.topic(f"page{n}") for n in range(4)],
        [Queue(site, f"page{n}") for n in range(33)],
    )
    made = [
        sns.subscribe(TopicArn=topics[n // 32], Protocol="sqs", Endpoint=queues[n % 32].arn)["SubscriptionArn"]
        for n in range(102)
    ]
    refused("SubscriptionLimitExceeded", sns.subscribe, TopicArn=topics[0], Protocol="sqs", Endpoint=queues[32].arn)
    first, second = (page["Subscriptions"] for page in sns.get_paginator("list_subscriptions").paginate())
    assert [it["SubscriptionArn"] for it in first + second if it["TopicArn"] in topics] == sorted(made)


def links_need_a_permission(site):
    topic = site.topic("guarded")
    queue = Queue(site, "guarded")
    private = Queue(site, "private")
    rights = policy(Action=["sns:ListTopics", "sns:SetSubscriptionAttributes"])
    user = create_user(site.account, "app", rights).client("sns")
    wait("the user's key", user.list_topics)
    only_queues = policy(Principal="*", Action="sns:Subscribe", Condition={"StringEquals": {"sns:Protocol": "sqs"}})
    site.sns.set_topic_attributes(TopicArn=topic, AttributeName="Policy", AttributeValue=only_queues)
    refused("AuthorizationError", user.subscribe, TopicArn=topic, Protocol="https", Endpoint=site.https)
    for source in (topic + "-other", topic):
        refused(
            "AuthorizationError", user.subscribe, "sqs:SendMessage", TopicArn=topic, Protocol="sqs", Endpoint=queue.arn
        )
        admits = policy(
            Principal={"Service": "sns.amazonaws.com"},
            Action="sqs:SendMessage",
            Condition={"ArnEquals": {"aws:SourceArn": source}},
        )
        site.sqs.set_queue_attributes(QueueUrl=queue.url, Attributes={"Policy": admits})
    arn = user.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue.arn)["SubscriptionArn"]
    refused(
        "AuthorizationError",
        user.set_subscription_attributes,
        SubscriptionArn=arn,
        AttributeName="RedrivePolicy",
        AttributeValue=private.redrive,
    )
    for stranger in (user, site.fleet.account("other").client("sns")):
        refused("AuthorizationError", stranger.publish, TopicArn=topic, Message="m")
        refused("AuthorizationError", stranger.delete_topic, TopicArn=topic)
        refused("AuthorizationError", stranger.get_subscription_attributes, SubscriptionArn=arn)
        refused("AuthorizationError", stranger.unsubscribe, SubscriptionArn=arn)


def only_allowed_and_trusted_hosts_are_called(site):
    to = {"TopicArn": site.topic("hosts"), "Protocol": "https"}
    refused("InvalidParameter", site.sns.subscribe, "cell.webhook-hosts", **to, Endpoint=f"{site.https}/{URL_SECRET}")
    site.allow(site.http, site.https, site.proxied, site.rebound, site.untrusted)
    for wrong in (site.http, site.https.replace("//", f"//{URL_SECRET}@")):
        refused("InvalidParameter", site.sns.subscribe, **to, Endpoint=wrong)
    refused(
        "InvalidParameter",
        site.sns.subscribe,
        "numRetries",
        **to,
        Endpoint=site.https,
        Attributes={"DeliveryPolicy": retries(numRetries=101)},
    )
    for origin, reason in (
        (site.rebound, "resolves to an address that is not allowed"),
        (site.untrusted, "certificate"),
    ):
        hook = Hook(site, "hosts", origin=origin)
        failure = site.last_failure(hook)
        assert reason in failure and URL_SECRET not in failure, failure
        site.sns.unsubscribe(SubscriptionArn=hook.arn)
    assert not site.paths
    Hook(site, "proxied", origin=site.proxied).confirmed()


def webhooks_get_messages_only_after_confirmation(site):
    dead = Queue(site, "unconfirmed")
    hook = Hook(site, "confirm", status=503, RedrivePolicy=dead.redrive, DeliveryPolicy=retries(numRetries=0))
    assert hook.take().headers["x-amz-sns-message-type"] == "SubscriptionConfirmation"
    hook.publish("too early")
    hook.status = 200
    hook.drained()
    confirmation = json.loads(hook.take().body)
    url = confirmation["SubscribeURL"]
    assert (
        site.visit(url.replace(confirmation["Token"], "0" * 64))
        == site.visit(url.replace(":confirm", ":proxied"))
        == 400
    )
    assert (
        site.visit(url.replace("ConfirmSubscription", "DeleteTopic")) >= 400
        and site.visit(url + "&Action=DeleteTopic") >= 400
    )
    assert hook["PendingConfirmation"] == "true" and not any(b"too early" in request.body for request in hook.requests)
    assert site.visit(url) == site.visit(url) == 200
    assert (hook["PendingConfirmation"], hook["ConfirmationWasAuthenticated"]) == ("false", "false")
    hook.requests.clear()
    sent, request = hook.publish("in time"), hook.take()
    assert (request.headers["x-amz-sns-message-id"], json.loads(request.body)["Message"]) == (sent, "in time")
    site.account.bucket("uploads")
    rules = {"TopicConfigurations": [{"TopicArn": hook.topic, "Events": ["s3:ObjectCreated:*"]}]}
    site.account.s3.put_bucket_notification_configuration(Bucket="uploads", NotificationConfiguration=rules)
    assert json.loads(json.loads(hook.take().body)["Message"])["Event"] == "s3:TestEvent"
    assert not any("webhook" in url for url in site.sqs.list_queues()["QueueUrls"])


def passwords_reach_only_the_webhook(site):
    def with_login(login):
        return site.https.replace("//", f"//{login}@")

    sns, login = site.sns, f"name:{PASSWORD}%2F"
    hook = Hook(site, "password", origin=with_login(login)).confirmed()
    again = sns.subscribe(**hook.arguments, ReturnSubscriptionArn=True)["SubscriptionArn"]
    assert again == hook.arn and site.visit(sns.generate_presigned_url("subscribe", hook.arguments, 60, "GET")) == 200

    sns.publish(TopicArn=hook.topic, MessageStructure="json", Message='{"default": "1", "https": "2", "sqs": "3"}')
    request = hook.take()
    assert base64.b64decode(request.headers["authorization"].removeprefix("Basic ")) == f"name:{PASSWORD}/".encode()
    envelope = json.loads(request.body)
    assert envelope["Message"] == "2" and envelope["UnsubscribeURL"].endswith(hook.arn)
    assert site.visit(envelope["UnsubscribeURL"]) >= 400

    masked = hook.arguments["Endpoint"].replace(login, "name:****")
    attributes = sns.get_subscription_attributes(SubscriptionArn=hook.arn)["Attributes"]
    (listed,) = sns.list_subscriptions_by_topic(TopicArn=hook.topic)["Subscriptions"]
    assert attributes["Endpoint"] == listed["Endpoint"] == masked and "BulkheadAuthorization" not in attributes

    changed = Hook(site, "password", origin=with_login(f"name:{PASSWORD}2")).confirmed()
    assert changed.arn != hook.arn
    sns.unsubscribe(SubscriptionArn=hook.arn)

    # A user name that looks like the permitted host does not satisfy a policy.
    condition = {"StringLike": {"sns:Endpoint": "https://hooks.outside.test*"}}
    user = create_user(site.account, "subscriber", policy(Action="sns:Subscribe", Condition=condition)).client("sns")
    to = {"TopicArn": hook.topic, "Protocol": "https"}
    allowed = changed.arguments["Endpoint"].replace(with_login(f"name:{PASSWORD}2"), site.proxied)
    wait("the user's key", lambda: user.subscribe(**to, Endpoint=allowed))
    refused("AuthorizationError", user.subscribe, **to, Endpoint=with_login(f"hooks.outside.test:{PASSWORD}"))
    sns.delete_topic(TopicArn=hook.topic)


def failures_end_in_the_dead_letter_queue(site):
    dead = Queue(site, "dead")
    attributes = {"RawMessageDelivery": "true", "RedrivePolicy": dead.redrive, "DeliveryPolicy": retries(numRetries=2)}
    hook = Hook(site, "failing", origin=site.http, **attributes).confirmed()
    hook.status = 307
    hook.publish("redirected")
    assert dead.take()["Body"] == "redirected" and "/redirected" not in site.paths
    first, _, last = hook.requests
    assert first.headers["webhook-id"] == last.headers["webhook-id"] and last.time - first.time > 1.5
    site.allow(site.https)
    hook.publish("no longer allowed")
    assert dead.take()["Body"] == "no longer allowed" and len(hook.requests) == 3


def dead_letters_keep_the_text_for_their_protocol(site):
    texts = {name: f"for {name}" for name in ("default", "sqs", "http", "https")}
    for protocol, origin in (("http", site.http), ("https", site.https)):
        dead, later = Queue(site, f"dead-{protocol}"), Queue(site, f"later-{protocol}")
        attributes = {"RawMessageDelivery": "true", "RedrivePolicy": dead.redrive, "DeliveryPolicy": retries(numRetries=0)}
        hook = Hook(site, f"texts-{protocol}", origin=origin, **attributes).confirmed()
        hook.status = 500
        site.sns.publish(TopicArn=hook.topic, MessageStructure="json", Message=json.dumps(texts))
        message = dead.take()
        assert message["Body"] == hook.take().body.decode() == texts[protocol]

        site.sns.delete_topic(TopicArn=hook.topic)
        onwards = json.dumps({"deadLetterTargetArn": later.arn, "maxReceiveCount": 1})
        site.sqs.set_queue_attributes(QueueUrl=dead.url, Attributes={"RedrivePolicy": onwards})
        site.sqs.change_message_visibility(QueueUrl=dead.url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
        assert not site.sqs.receive_message(QueueUrl=dead.url).get("Messages")
        assert later.take()["Body"] == texts[protocol]


def a_slow_endpoint_delays_no_other(site):
    slow = Hook(site, "slow").confirmed()
    defaults = {
        "defaultThrottlePolicy": {"maxReceivesPerSecond": 100},
        "defaultRequestPolicy": {"headerContentType": "application/json"},
    }
    site.sns.set_topic_attributes(
        TopicArn=slow.topic, AttributeName="DeliveryPolicy", AttributeValue=json.dumps({"http": defaults})
    )
    fast = Hook(site, "fast", topic=slow.topic).confirmed()
    slow.gate.clear()
    site.sns.publish_batch(
        TopicArn=slow.topic, PublishBatchRequestEntries=[{"Id": str(n), "Message": "m"} for n in range(10)]
    )
    wait("the slow requests", lambda: len(slow.requests) >= 8)
    fast.publish("later")
    fast.drained()
    assert (len(fast.requests), len(slow.requests), slow["BulkheadPendingMessages"]) == (11, 8, "11")
    assert fast.take().headers["content-type"] == "application/json" and fast.key != slow.key
    slow.gate.set()
    slow.drained()


def retries_survive_a_crash_and_a_move(site):
    account, origin = site.account, site.https.replace("//", f"//name:{PASSWORD}@")
    hook = Hook(
        site, "durable", origin=origin, RawMessageDelivery="true", DeliveryPolicy=retries(numRetries=0)
    ).confirmed()
    hook.status = 500
    hook.publish("kept")
    hook.take()
    for verb in ("kill", "start"):
        site.fleet.nodes(verb, account.cell())
    wait("the cell", site.sns.list_topics)
    site.fleet.run("account", "move", account.id, "--to", account.other_cell())
    hook.requests.clear()
    hook.status = 200
    hook.drained()
    assert hook.requests[-1].status == 200 and hook.requests[-1].headers["authorization"] == f"Basic {BASIC_LOGIN}"
    assert hook.take().body == b"kept"


CHECKS = (
    topics_keep_their_attributes_and_tags,
    messages_fan_out_to_queues,
    queues_get_their_text_group_and_sender,
    subscriptions_are_limited_and_listed_in_pages,
    links_need_a_permission,
    only_allowed_and_trusted_hosts_are_called,
    webhooks_get_messages_only_after_confirmation,
    passwords_reach_only_the_webhook,
    dead_letters_keep_the_text_for_their_protocol,
    failures_end_in_the_dead_letter_queue,
    a_slow_endpoint_delays_no_other,
    retries_survive_a_crash_and_a_move,
)


@pytest.mark.unstarted
def test_topics(fleet):
    with ExitStack() as stack:
        site = Site(stack, fleet)
        for check in CHECKS:
            check(site)
        assert not [
            log
            for log in Path(fleet.data).rglob("*.log")
            if "index" not in log.parts and URL_SECRET.encode() in log.read_bytes()
        ]
        # Stop the servers, so that no file is deleted while it is read.
        fleet.run("dev", "down")
        for file in filter(Path.is_file, Path(fleet.data).rglob("*")):
            if file.stat().st_size < 64 << 20:
                content = file.read_bytes()
                assert PASSWORD.encode() not in content and BASIC_LOGIN[:32].encode() not in content, file
