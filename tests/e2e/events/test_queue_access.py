"""Requests to SQS and SNS are routed, authorised and limited, and waiting ones disturb nothing else."""

import http.client
import json
import re
import select
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlencode, urlsplit

import pytest
from botocore.auth import S3SigV4Auth, SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support.errors import DENIED, OK, outcome
from support.fleet import DEADLINE_SECONDS, NEAR, wait
from support.policies import allow, policy
from support.sessions import client, keys_of
from support.signals import metrics

pytestmark = pytest.mark.any_endpoint

FORM = {"Content-Type": "application/x-www-form-urlencoded"}
SNS_DENIED = "AuthorizationError"


def send(account, service, target="/", body=None, headers=None, signer=SigV4Auth):
    """Sends a request once, and returns its connection. Without a service, the request is not signed."""
    request = AWSRequest("POST" if body else "GET", f"http://{account.fleet.s3_address}{target}", headers, body)
    if service:
        signer(Credentials(account.key["access_key_id"], account.key["secret_access_key"]), service, NEAR).add_auth(
            request
        )
    connection = http.client.HTTPConnection(account.fleet.s3_address, timeout=DEADLINE_SECONDS)
    connection.request(
        request.method, urlsplit(request.url)._replace(scheme="", netloc="").geturl(), body, dict(request.headers)
    )
    return connection


def as_json(action, **parameters):
    return {
        "body": json.dumps(parameters),
        "headers": {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"},
    }


def as_form(action, **parameters):
    return {"body": urlencode({"Action": action, **parameters}), "headers": FORM}


def result(connection):
    """OK, or the error code from the place where clients of SQS and SNS look for it."""
    answer = connection.getresponse()
    text = answer.read().decode()
    connection.close()
    if answer.status == 200:
        return OK
    if text.startswith("{"):
        return answer.headers["x-amzn-query-error"]
    found = re.search("<ErrorResponse.*<Code>(.*)</Code>", text)
    return found[1] if found else text


def user(account, name, *statements, managed=()):
    iam = account.iam
    iam.create_user(UserName=name)
    if statements:
        iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=policy(*statements))
    for attached in managed:
        iam.attach_user_policy(UserName=name, PolicyArn=f"arn:aws:iam::aws:policy/{attached}")
    key = iam.create_access_key(UserName=name)["AccessKey"]
    return SimpleNamespace(sqs=client(account, key, "sqs"), sns=client(account, key, "sns"))


def with_clients(account):
    key = keys_of(account)
    account.sqs, account.sns, account.iam = (client(account, key, service) for service in ("sqs", "sns", "iam"))
    return account


def queue(account, name, **more):
    return account.sqs.create_queue(QueueName=name, **more)["QueueUrl"], f"arn:aws:sqs:{NEAR}:{account.id}:{name}"


def sends(account, url):
    return outcome(account.sqs.send_message, QueueUrl=url, MessageBody="m")


def check_routing(owner, other):
    url, _ = queue(owner, "routed")
    # The queue's path is also an object of another account.
    other.bucket(owner.id)
    path, form = urlsplit(url).path, as_form("SendMessage", MessageBody="m")
    assert result(send(owner, "sqs", path, **form)) == OK
    assert result(send(owner, "sqs", path, form["body"], FORM | {"Host": f"{owner.id}.localhost"})) == OK
    for signer in (SigV4Auth, SigV4QueryAuth):
        assert result(send(owner, "sqs", f"{path}?{form['body']}", signer=signer)) == OK
    assert len(owner.sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10)["Messages"]) == 4

    largest = as_json("SendMessage", QueueUrl=url, MessageBody="<" * (1 << 20))
    escaped = largest["body"].replace("<", r"\u003c")
    assert result(send(owner, "sqs", "/", escaped, largest["headers"])) == OK
    for size in ((6208 << 10) + 1, 64 << 20):
        too_long = escaped.ljust(size)
        assert result(send(owner, "sqs", "/", too_long, largest["headers"])) == "InvalidParameterValue;Sender"
        assert result(send(owner, "sns", "/", too_long, FORM)) == "InvalidParameter"
    # The server does not wait for a body that is larger still, or whose client asks before sending it.
    for headers in ({"Content-Length": str((64 << 20) + 1)}, {"Content-Length": str(7 << 20), "Expect": "100-continue"}):
        connection = send(owner, "sqs", "/", escaped[:10_000], largest["headers"] | headers)
        assert connection.sock.recv(12, socket.MSG_PEEK | socket.MSG_WAITALL) == b"HTTP/1.1 400"
        assert result(connection) == "InvalidParameterValue;Sender"

    for wrong, expected in (
        ({"access_key_id": "A" * 20}, "InvalidClientTokenId"),
        ({"secret_access_key": "wrong"}, "SignatureDoesNotMatch"),
    ):
        stranger = SimpleNamespace(fleet=owner.fleet, key=owner.key | wrong)
        assert result(send(stranger, "sqs", **as_json("ListQueues"))) == f"{expected};Sender"
        assert result(send(stranger, "sqs", path, **form)) == expected
        assert result(send(stranger, "sns", **as_form("ListTopics"))) == expected
    assert result(send(owner, None, **as_json("ListQueues"))) == "MissingAuthenticationToken;Sender"


def check_queue_policies(owner, other):
    (url, arn), (tagged, _) = queue(owner, "private"), queue(owner, "tagged", tags={"team": "a"})
    nobody, full = user(owner, "nobody"), user(owner, "full", managed=["AmazonSQSFullAccess"])
    reader = user(owner, "reader", managed=["AmazonSQSReadOnlyAccess", "AmazonSNSReadOnlyAccess"])
    by_arn = user(owner, "by-arn", allow("sqs:SendMessage", arn))
    by_tag = user(owner, "by-tag", allow("sqs:*", Condition={"StringEquals": {"aws:ResourceTag/team": "a"}}))
    assert [sends(who, url) for who in (nobody, full, reader, by_arn, by_tag)] == [DENIED, OK, DENIED, OK, DENIED]
    assert [sends(who, tagged) for who in (by_arn, by_tag)] == [DENIED, OK]
    assert [outcome(who.sqs.list_queues) for who in (nobody, reader)] == [DENIED, OK]
    assert [outcome(who.sns.list_topics) for who in (full, reader)] == [SNS_DENIED, OK]
    assert outcome(by_arn.sqs.receive_message, QueueUrl=url) == DENIED

    def set_policy(statement):
        return outcome(owner.sqs.set_queue_attributes, QueueUrl=url, Attributes={"Policy": policy(statement)})

    assert set_policy(allow("s3:GetObject", arn, Principal="*")) == "InvalidAttributeValue"
    assert set_policy(allow("sqs:*", arn, Principal="*", Effect="Deny")) == OK
    assert sends(owner, url) == sends(full, url) == DENIED
    assert set_policy(allow("sqs:*", arn, Principal="*")) == OK, "the root user cannot be locked out"
    queue(other, "private")
    assert (sends(nobody, url), sends(other, url)) == (OK, DENIED)

    named = allow("sqs:SendMessage", arn, Principal={"AWS": f"arn:aws:iam::{owner.id}:user/nobody"})
    assert set_policy(named) == OK
    permission = {"QueueUrl": url, "Label": "added", "Actions": ["SendMessage"]}
    assert outcome(owner.sqs.add_permission, AWSAccountIds=[other.id], **permission) == "InvalidParameterValue"
    owner.sqs.add_permission(AWSAccountIds=[owner.id], **permission)
    assert (sends(nobody, url), sends(reader, url)) == (OK, DENIED)
    owner.sqs.remove_permission(QueueUrl=url, Label="added")
    assert json.loads(owner.sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["Policy"])["Attributes"]["Policy"])[
        "Statement"
    ] == [named]


def check_topics(owner, other):
    (url, arn), topic = queue(owner, "subscribed"), owner.sns.create_topic(Name="news")["TopicArn"]
    assert outcome(other.sns.publish, TopicArn=topic, Message="m") == SNS_DENIED
    subscriber = user(
        owner,
        "subscriber",
        allow("sns:Subscribe", topic, Condition={"StringEquals": {"sns:Protocol": "sqs", "sns:Endpoint": arn}}),
    )
    assert outcome(subscriber.sns.publish, TopicArn=topic, Message="m") == SNS_DENIED
    for service, source, expected in (("s3", topic, SNS_DENIED), ("sns", topic + "2", SNS_DENIED), ("sns", topic, OK)):
        condition = {
            "ArnEquals": {"aws:SourceArn": source},
            "StringEquals": {"aws:SourceAccount": owner.id, "aws:SourceOwner": owner.id},
        }
        statement = allow(
            "sqs:SendMessage", arn, Principal={"Service": f"{service}.amazonaws.com"}, Condition=condition
        )
        owner.sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": policy(statement)})
        assert outcome(subscriber.sns.subscribe, TopicArn=topic, Protocol="sqs", Endpoint=arn) == expected, (
            service,
            source,
        )

    owner.sns.set_topic_attributes(
        TopicArn=topic, AttributeName="Policy", AttributeValue=policy(allow("sns:*", topic, Principal="*"))
    )
    confirm = "/?" + as_form("ConfirmSubscription", TopicArn=topic, Token="wrong")["body"]
    assert result(send(owner, None, confirm)) == "InvalidParameter"
    assert result(send(owner, None, confirm, **as_form("DeleteTopic"))) == SNS_DENIED
    for target in (confirm + "&Action=DeleteTopic", confirm.replace("ConfirmSubscription", "DeleteTopic")):
        assert result(send(owner, None, target)) == "MissingAuthenticationToken"
    return confirm


@pytest.mark.shared
def test_queue_requests_are_routed_authorised_and_limited(fleet):
    owner, other = (with_clients(fleet.account(name)) for name in ("queue-owner", "queue-stranger"))
    check_routing(owner, other)
    check_queue_policies(owner, other)
    confirm = check_topics(owner, other)

    def burst(service, target):
        return {result(connection) for connection in [send(owner, service, target) for _ in range(10)]}

    fleet.run("account", "limits", owner.id, "--write-requests", 1)
    wait("the rate limit", lambda: "RequestThrottled" in burst("sqs", "/?Action=ListQueues"))
    assert burst(None, confirm) == {"InvalidParameter"}, "a wrong token does not count against the account"
    fleet.run("account", "suspend", owner.id)
    wait(
        "the suspension",
        lambda: burst("sqs", "/?Action=ListQueues") == {DENIED} and burst(None, confirm) == {SNS_DENIED},
    )


def metric(fleet, processes, name):
    """The sum of a metric over some processes."""
    text = "".join(metrics(fleet, process) for process in processes)
    return sum(map(float, re.findall(rf"^bulkhead_{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE)))


def poll(account, url, count):
    """Starts long polls in both protocols."""
    return [
        send(account, "sqs", **(as_json, as_form)[n % 2]("ReceiveMessage", QueueUrl=url, WaitTimeSeconds=20))
        for n in range(count)
    ]


def test_long_polls_disturb_nothing_and_follow_a_move(fleet):
    idle, moving = (with_clients(fleet.account(name)) for name in ("idle", "moving"))
    nodes, router = [f"{idle.cell()}-{n}" for n in (1, 2, 3)], next(Path(fleet.data, "run").glob("router*.json")).stem
    (empty, _), (url, _) = queue(idle, "empty"), queue(moving, "work")
    idle.bucket("uploads")
    fleet.run("account", "limits", idle.id, "--concurrent-requests", 60)
    polls = []
    while len(polls) < 150:
        polls.extend(poll(idle, empty, 15))
        wait(
            "the polls to wait",
            lambda: (
                metric(fleet, nodes, "queue_waiters") + len(select.select([one.sock for one in polls], [], [], 0)[0])
                >= len(polls)
            ),
        )
    idle.assert_holds("uploads", idle.fill("uploads", 20, size=100))

    def consume():
        while True:
            answer = poll(moving, url, 1)[0].getresponse()
            text = answer.read().decode()
            # A router holds a request for only two seconds while its account is between two cells.
            assert answer.status == 200 or "account_moves" in text, text
            if "moved message" in text:
                return

    pool = ThreadPoolExecutor()
    consumer = pool.submit(consume)
    fleet.run("account", "move", moving.id, "--to", moving.other_cell())
    moving.sqs.send_message(QueueUrl=url, MessageBody="moved message")
    consumer.result(DEADLINE_SECONDS)
    pool.shutdown()

    # The stopped node's polls continue on other nodes. All end after 20 seconds, twice the router's usual timeout.
    fleet.run("node", "stop", nodes[0])
    assert {result(connection) for connection in polls} == {OK}
    entrance, kind = (fleet.endpoint_node, "endpoint") if fleet.endpoint_node else (router, "router")
    assert metric(fleet, [entrance], "router_hedged_requests_total") < len(polls)
    assert 0 < metric(fleet, [entrance], f"{kind}_answer_seconds_sum") < 10 * len(polls)

    stream = send(idle, "s3", "/uploads?events=s3%3AObjectCreated%3A%2A", signer=S3SigV4Auth).getresponse()
    assert stream.status == 200, stream.read()
    fleet.run("node", "stop", entrance)
    assert stream.read().endswith(b"The server is shutting down.\n")


@pytest.mark.shared
@pytest.mark.parametrize("service", ["s3", "sns"])
def test_deliveries_stop_while_the_queue_policy_no_longer_allows_them(account, service):
    sqs, sns = account.client("sqs"), account.client("sns")
    grant = policy(allow("sqs:SendMessage", Principal={"Service": f"{service}.amazonaws.com"}))
    url = sqs.create_queue(QueueName="inbox", Attributes={"Policy": grant})["QueueUrl"]
    bucket = f"events-{account.id}"
    account.bucket(bucket)

    def attribute(name):
        return sqs.get_queue_attributes(QueueUrl=url, AttributeNames=[name])["Attributes"][name]

    def is_delivered():
        before = attribute("ApproximateNumberOfMessages")
        account.s3.put_object(Bucket=bucket, Key="k")
        return attribute("ApproximateNumberOfMessages") != before

    events = {"Events": ["s3:ObjectCreated:*"]}
    rules = {"QueueConfigurations": [events | {"QueueArn": attribute("QueueArn")}]}
    if service == "sns":
        topic = sns.create_topic(Name="news")["TopicArn"]
        sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=attribute("QueueArn"))
        rules = {"TopicConfigurations": [events | {"TopicArn": topic}]}
    account.s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=rules)
    assert is_delivered()

    sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": ""})
    assert not is_delivered()
    assert attribute("BulkheadBlockedSources") == {"s3": f"bucket/{bucket}", "sns": "topic/news"}[service]

    sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": grant})
    assert is_delivered()
