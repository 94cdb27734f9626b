"""The SQS API in both of its protocols: results, errors, permissions, the quota and encryption."""

import hashlib
import http.client
import json
import os
import time
import uuid
from functools import partial
from pathlib import Path

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from support.fleet import NEAR, code, wait
from support.sqs_clients import PROTOCOLS, connect

pytestmark = pytest.mark.any_endpoint

PREFIX = "AWS.SimpleQueueService."
MISSING, UNSUPPORTED, INVALID = PREFIX + "NonExistentQueue", PREFIX + "UnsupportedOperation", "InvalidParameterValue"
COUNTS = ["ApproximateNumberOfMessages" + kind for kind in ("", "NotVisible", "Delayed")]


class Queue:
    """Creates a queue, and passes its URL to the methods of a client."""

    def __init__(self, sqs, name, **attributes):
        self.sqs, self.url = sqs, sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
        self.arn = self.get("QueueArn")["QueueArn"]

    def __getattr__(self, method):
        return partial(getattr(self.sqs, method), QueueUrl=self.url)

    def get(self, *names):
        return self.get_queue_attributes(AttributeNames=list(names)).get("Attributes", {})

    def set(self, **attributes):
        self.set_queue_attributes(Attributes=attributes)

    def counts(self):
        found = self.get(*COUNTS)
        return [int(found[name]) for name in COUNTS]

    def receive(self, **more):
        return self.receive_message(**{"MaxNumberOfMessages": 10, "VisibilityTimeout": 600} | more).get("Messages", [])


def client(account, protocol="json", host=None):
    address = f"{host}:{account.fleet.port}" if host else account.fleet.s3_address
    return connect(f"http://{address}", account.key["access_key_id"], account.key["secret_access_key"], protocol)


@pytest.fixture(params=PROTOCOLS)
def sqs(request, account):
    return client(account, request.param)


def refused(expected, call, **parameters):
    try:
        call(**parameters)
    except ClientError as error:
        assert code(error) == expected, f"{str(parameters)[:300]}: {error}"
        return error
    raise AssertionError(f"{str(parameters)[:300]} was accepted; expected {expected}")


def entries(*members):
    return [{"Id": str(n)} | member for n, member in enumerate(members)]


def outcomes(result):
    """The error code of each entry in a batch, or None."""
    assert all(entry["SenderFault"] for entry in result.get("Failed", []))
    return [
        entry.get("Code")
        for entry in sorted(result.get("Successful", []) + result.get("Failed", []), key=lambda e: e["Id"])
    ]


def text(value, kind="String"):
    return {"DataType": kind, "StringValue": value}


def md5(attributes):
    def sized(data):
        return len(data).to_bytes(4) + data

    digest = hashlib.md5()
    for name, value in sorted(attributes.items()):
        digest.update(sized(name.encode()) + sized(value["DataType"].encode()))
        digest.update(
            b"\2" + sized(value["BinaryValue"])
            if "BinaryValue" in value
            else b"\1" + sized(value["StringValue"].encode())
        )
    return digest.hexdigest()


def policy(*statements):
    return json.dumps(
        {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Resource": "*"} | one for one in statements]}
    )


def redrive(arn, count=1):
    return json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": count})


@pytest.mark.shared
def test_queues_are_created_listed_tagged_and_deleted(sqs, account):
    assert "QueueUrls" not in sqs.list_queues()
    a, b, c, _ = (Queue(sqs, name, DelaySeconds="5") for name in ("q-a", "q-b", "q-c", "x" * 80))
    assert (a.url, a.arn) == (f"{sqs.meta.endpoint_url}/{account.id}/q-a", f"arn:aws:sqs:{NEAR}:{account.id}:q-a")
    assert sqs.get_queue_url(QueueName="q-a", QueueOwnerAWSAccountId=account.id)["QueueUrl"] == a.url
    pages = sqs.get_paginator("list_queues").paginate(QueueNamePrefix="q-", PaginationConfig={"PageSize": 2})
    assert [page["QueueUrls"] for page in pages] == [[a.url, b.url], [c.url]]
    refused(INVALID, sqs.list_queues, NextToken="?")
    refused(INVALID, sqs.list_queues, MaxResults=0)

    a.send_message(MessageBody="kept")
    assert (
        sum(Queue(sqs, "q-a").counts())
        == sum(Queue(sqs, "q-a", DelaySeconds="5", VisibilityTimeout="30").counts())
        == 1
    )
    refused("QueueAlreadyExists", sqs.create_queue, QueueName="q-a", Attributes={"DelaySeconds": "6"})
    for name in ("x" * 81, "a b", "webhook/1"):
        refused(INVALID, sqs.create_queue, QueueName=name)
    assert "FIFO" in str(refused(UNSUPPORTED, sqs.create_queue, QueueName="a.fifo"))
    malformed = refused("InvalidAddress", sqs.purge_queue, QueueUrl=a.url.replace("q-a", "webhook/1"))
    assert malformed.response["ResponseMetadata"]["HTTPStatusCode"] == 400
    refused("MissingParameter", sqs.purge_queue)
    a.delete_queue()
    for call in (a.delete_queue, a.purge_queue, a.receive, a.counts, partial(sqs.get_queue_url, QueueName="q-a")):
        refused(MISSING, call)

    sqs.create_queue(QueueName="q-a", tags={"team": "a", "old": "1"})
    assert a.counts() == [0, 0, 0]
    a.tag_queue(Tags={"team": "<b>", "a.b": ""})
    a.untag_queue(TagKeys=["old", "absent"])
    for tags in ({"aws:x": "1"}, {"k" * 129: "1"}, {"k": "\x01"}, {str(n): "" for n in range(49)}):
        refused(INVALID, a.tag_queue, Tags=tags)
    assert a.list_queue_tags()["Tags"] == {"team": "<b>", "a.b": ""}


@pytest.mark.shared
def test_queue_attributes_are_validated_and_stored(sqs, account):
    queue = Queue(sqs, "attributes", FifoQueue="false", Policy="", KmsMasterKeyId="", RedrivePolicy="")
    assert (
        queue.get("All").items()
        >= {"VisibilityTimeout": "30", "MaximumMessageSize": "1048576", "SqsManagedSseEnabled": "true"}.items()
    )
    assert len(queue.get("All")) == 12 and queue.get("Policy", "FifoQueue") == {}
    ranges = {
        "DelaySeconds": (0, 900),
        "MaximumMessageSize": (1024, 1_048_576),
        "MessageRetentionPeriod": (60, 1_209_600),
        "ReceiveMessageWaitTimeSeconds": (0, 20),
        "VisibilityTimeout": (0, 43_200),
        "KmsDataKeyReusePeriodSeconds": (60, 86_400),
    }
    for end in (0, 1):
        wanted = {name: str(ends[end]) for name, ends in ranges.items()}
        wanted |= {"KmsMasterKeyId": "alias/aws/sqs", "SqsManagedSseEnabled": "false"}
        queue.set(**wanted)
        assert queue.get(*wanted) == wanted
    for name, (low, high) in ranges.items():
        for value in (low - 1, high + 1, "x"):
            refused("InvalidAttributeValue", queue.set, **{name: str(value)})
    for name in ("Policy", "RedrivePolicy", "RedriveAllowPolicy", "SqsManagedSseEnabled"):
        refused("InvalidAttributeValue", queue.set, **{name: "{}"})
    refused("InvalidAttributeName", queue.set, DelaySeconds="1", QueueArn="x")
    refused("InvalidAttributeName", queue.get_queue_attributes, AttributeNames=["All", "Colour"])
    for name, value in {
        "FifoQueue": "true",
        "ContentBasedDeduplication": "true",
        "KmsMasterKeyId": "alias/mine",
    }.items():
        assert name in str(refused(UNSUPPORTED, queue.set, **{name: value}))
    assert queue.get(*wanted) == wanted

    document = policy(
        {"Principal": {"Service": "s3.amazonaws.com"}, "Action": "sqs:SendMessage", "Resource": queue.arn}
    )
    queue.set(Policy=document)
    queue.add_permission(Label="own", AWSAccountIds=[account.id], Actions=["SendMessage"])
    assert [one.get("Sid") for one in json.loads(queue.get("Policy")["Policy"])["Statement"]] == [None, "own"]
    queue.remove_permission(Label="own")
    refused(INVALID, queue.remove_permission, Label="own")
    assert json.loads(Queue(sqs, "attributes", Policy=document).get("Policy")["Policy"]) == json.loads(document)
    queue.set(Policy="")
    assert queue.get("Policy") == {}


@pytest.mark.shared
def test_message_contents_are_validated_and_preserved(sqs, account):
    queue, body = Queue(sqs, "contents"), ' <a b="c">&+%20\r\n\té😀 '
    attributes = {
        "a.text": text("é"),
        "a.number": text("-1.5e3", "Number.float"),
        "B": {"DataType": "Binary", "BinaryValue": b"\0\xff"},
    }
    trace = {"AWSTraceHeader": text("Root=1")}
    sent = queue.send_message(MessageBody=body, MessageAttributes=attributes, MessageSystemAttributes=trace)
    assert (sent["MD5OfMessageAttributes"], sent["MD5OfMessageSystemAttributes"]) == (md5(attributes), md5(trace))
    [plain] = queue.receive(VisibilityTimeout=0)
    assert plain.keys() == {"MessageId", "ReceiptHandle", "Body", "MD5OfBody"}
    assert (plain["MessageId"], plain["Body"]) == (sent["MessageId"], body)
    assert plain["MD5OfBody"] == sent["MD5OfMessageBody"] == hashlib.md5(body.encode()).hexdigest()
    for pattern, names in (("All", attributes), ("a.*", ["a.text", "a.number"]), ("B", ["B"])):
        [message] = queue.receive(
            VisibilityTimeout=0, MessageAttributeNames=[pattern], MessageSystemAttributeNames=["SenderId"]
        )
        selected = {name: attributes[name] for name in names}
        assert (message["MessageAttributes"], message["MD5OfMessageAttributes"]) == (selected, md5(selected))
        assert message["Attributes"] == {"SenderId": account.id}
    system = queue.receive(AttributeNames=["All"])[0]["Attributes"]
    assert (system["ApproximateReceiveCount"], system["AWSTraceHeader"]) == ("5", "Root=1")
    assert 1e12 < int(system["SentTimestamp"]) <= int(system["ApproximateFirstReceiveTimestamp"])

    largest = "é" * (512 << 10)
    queue.send_message(MessageBody=largest)
    assert queue.receive()[0]["Body"] == largest
    send = partial(queue.send_message, MessageBody="x")
    refused(INVALID, send, MessageBody=largest + "x")
    refused(INVALID, send, MessageBody=largest, MessageAttributes={"a": text("b")})
    refused("MissingParameter", send, MessageBody="")
    refused("InvalidMessageContents", send, MessageBody="\x00")
    refused(INVALID, send, DelaySeconds=901)
    refused(UNSUPPORTED, send, MessageDeduplicationId="d")
    for group in ("a b", "é", "g" * 129):
        refused(INVALID, send, MessageGroupId=group)
    refused(INVALID, send, MessageSystemAttributes={"SenderId": text("somebody")})
    refused(INVALID, send, MessageAttributes={f"a{n}": text("b") for n in range(11)})
    for name in ("AWS.a", "a..b", ".a", "a b", "a" * 257):
        refused(INVALID, send, MessageAttributes={name: text("b")})
    for value in (
        text(""),
        text("\x01"),
        text("b", "Text"),
        text("b", "Binary"),
        text("NaN", "Number"),
        text("1" * 39, "Number"),
    ):
        refused(INVALID, send, MessageAttributes={"a": value})
    assert queue.counts() == [0, 2, 0]


@pytest.mark.shared
def test_received_and_delayed_messages_are_invisible(sqs):
    queue, other = Queue(sqs, "visibility", DelaySeconds="900"), Queue(sqs, "other", ReceiveMessageWaitTimeSeconds="1")
    queue.send_message(MessageBody="later")
    queue.send_message(MessageBody="now", DelaySeconds=0)
    [first] = queue.receive()
    assert (first["Body"], queue.counts(), queue.receive()) == ("now", [0, 1, 1], [])
    release = partial(queue.change_message_visibility, ReceiptHandle=first["ReceiptHandle"], VisibilityTimeout=0)
    refused(INVALID, release, VisibilityTimeout=43_201)
    release()
    refused(PREFIX + "MessageNotInflight", release)
    assert queue.receive(VisibilityTimeout=1)
    refused("ReceiptHandleIsInvalid", release)
    handle = queue.receive(WaitTimeSeconds=20)[0]["ReceiptHandle"]
    for wrong in ("nonsense", "f" + handle[1:], handle[:-2]):
        refused("ReceiptHandleIsInvalid", queue.delete_message, ReceiptHandle=wrong)
    refused("ReceiptHandleIsInvalid", other.delete_message, ReceiptHandle=handle)
    for _ in range(2):
        queue.delete_message(ReceiptHandle=handle)
        assert queue.counts() == [0, 0, 1]
    queue.purge_queue()
    assert queue.counts() == [0, 0, 0]

    for name, value in (
        ("MaxNumberOfMessages", 0),
        ("MaxNumberOfMessages", 11),
        ("WaitTimeSeconds", 21),
        ("VisibilityTimeout", -1),
    ):
        refused(INVALID, queue.receive, **{name: value})
    began = time.monotonic()
    assert other.receive() == [] and time.monotonic() - began > 0.99


@pytest.mark.shared
def test_batch_entries_succeed_or_fail_separately(sqs):
    queue, good = (
        Queue(sqs, "batches", MaximumMessageSize="1024"),
        {"MessageBody": "x", "MessageAttributes": {"a": text("b")}},
    )
    batch = entries(
        {"MessageBody": "\0"}, good, {"MessageBody": "x" * 1025}, good | {"DelaySeconds": -1}, {"MessageBody": "y"}
    )
    sent = queue.send_message_batch(Entries=batch)
    assert outcomes(sent) == ["InvalidMessageContents", None, INVALID, INVALID, None]
    assert [entry.get("MD5OfMessageAttributes") for entry in sent["Successful"]] == [
        md5(good["MessageAttributes"]),
        None,
    ]
    received = queue.receive()
    assert {m["MessageId"]: m["MD5OfBody"] for m in received} == {
        m["MessageId"]: m["MD5OfMessageBody"] for m in sent["Successful"]
    }
    x, y, wrong = ({"ReceiptHandle": handle} for handle in [*(m["ReceiptHandle"] for m in received), "wrong"])
    assert outcomes(queue.delete_message_batch(Entries=entries(wrong, x))) == ["ReceiptHandleIsInvalid", None]
    changed = queue.change_message_visibility_batch(
        Entries=entries(*(entry | {"VisibilityTimeout": 0} for entry in (wrong, y, x)))
    )
    assert outcomes(changed) == ["ReceiptHandleIsInvalid", None, "ReceiptHandleIsInvalid"]

    for call, entry in (
        (queue.send_message_batch, good),
        (queue.delete_message_batch, y),
        (queue.change_message_visibility_batch, y),
    ):
        refused(PREFIX + "EmptyBatchRequest", call, Entries=[])
        refused(PREFIX + "TooManyEntriesInBatchRequest", call, Entries=entries(*[entry] * 11))
        refused(PREFIX + "BatchEntryIdsNotDistinct", call, Entries=entries(entry) * 2)
        refused(PREFIX + "InvalidBatchEntryId", call, Entries=[entry | {"Id": "a.b"}])
    for sizes in ([400_000] * 3, [(1 << 20) + 1]):
        too_long = entries(*({"MessageBody": "x" * size} for size in sizes))
        refused(PREFIX + "BatchRequestTooLong", queue.send_message_batch, Entries=too_long)
    assert queue.counts() == [1, 0, 0]


@pytest.mark.shared
def test_batch_of_one_mebibyte_keeps_its_groups(sqs):
    queue = Queue(sqs, "groups")
    batch = entries(*({"MessageBody": "x" * (128 << 10), "MessageGroupId": f"tenant#{n}"} for n in range(8)))
    sent = queue.send_message_batch(Entries=batch)["Successful"]
    assert not any("MD5OfMessageSystemAttributes" in entry for entry in sent)

    groups = {}
    while messages := queue.receive(AttributeNames=["MessageGroupId"]):
        groups |= {message["MessageId"]: message["Attributes"]["MessageGroupId"] for message in messages}
    assert groups == {entry["MessageId"]: f"tenant#{entry['Id']}" for entry in sent} and len(groups) == 8
    assert {uuid.UUID(message_id).version for message_id in groups} == {4}


@pytest.mark.shared
def test_dead_letters_are_collected_and_moved_back(sqs):
    source, dead = Queue(sqs, "source"), Queue(sqs, "dead", RedriveAllowPolicy='{"redrivePermission": "denyAll"}')
    start = partial(sqs.start_message_move_task, SourceArn=dead.arn)
    refused(INVALID, start)
    refused(INVALID, start, DestinationArn=dead.arn)
    refused("ResourceNotFoundException", start, DestinationArn=dead.arn + "x")
    for arn in (dead.arn, dead.arn + "x", source.arn, "dead"):
        refused(INVALID, source.set, RedrivePolicy=redrive(arn))
    dead.set(RedriveAllowPolicy=json.dumps({"redrivePermission": "byQueue", "sourceQueueArns": [source.arn]}))
    refused(INVALID, sqs.create_queue, QueueName="unlisted", Attributes={"RedrivePolicy": redrive(dead.arn)})
    refused("InvalidAttributeValue", source.set, RedrivePolicy=redrive(dead.arn, 0))
    source.set(RedrivePolicy=redrive(dead.arn, "1"))
    assert source.get("RedrivePolicy") == {"RedrivePolicy": redrive(dead.arn, "1")}
    assert dead.list_dead_letter_source_queues()["queueUrls"] == [source.url]

    def task():
        return sqs.list_message_move_tasks(SourceArn=dead.arn)["Results"][0]

    source.send_message(MessageBody="fails")
    assert source.receive(VisibilityTimeout=0) and not source.receive()
    assert (
        dead.receive(VisibilityTimeout=0, AttributeNames=["All"])[0]["Attributes"]["DeadLetterQueueSourceArn"]
        == source.arn
    )
    start()
    wait("the move task", lambda: task()["Status"] == "COMPLETED")
    assert (task()["ApproximateNumberOfMessagesMoved"], source.receive()[0]["Body"]) == (1, "fails")

    for _ in range(20):
        dead.send_message_batch(Entries=entries(*[{"MessageBody": "has no source"}] * 10))
    start()
    assert "DestinationArn" in wait("the failure", lambda: task().get("FailureReason"))
    handle = start(DestinationArn=source.arn, MaxNumberOfMessagesPerSecond=1)["TaskHandle"]
    running = {
        "Status": "RUNNING",
        "TaskHandle": handle,
        "DestinationArn": source.arn,
        "ApproximateNumberOfMessagesToMove": 200,
    }
    assert task().items() >= running.items()
    refused(UNSUPPORTED, start)
    moved = sqs.cancel_message_move_task(TaskHandle=handle)["ApproximateNumberOfMessagesMoved"]
    assert (task()["Status"], source.counts()[0], dead.counts()[0]) == ("CANCELLED", moved, 200 - moved)
    for wrong in (handle, "nonsense"):
        refused("ResourceNotFoundException", sqs.cancel_message_move_task, TaskHandle=wrong)
    source.set(RedrivePolicy="")
    assert not dead.list_dead_letter_source_queues().get("queueUrls")


@pytest.mark.shared
def test_raw_sqs_requests_are_parsed_strictly(account):
    def post(body, path="/", action=None):
        headers = (
            {"X-Amz-Target": f"AmazonSQS.{action}"} if action else {"Content-Type": "application/x-www-form-urlencoded"}
        )
        request = AWSRequest("POST", f"http://{account.fleet.s3_address}{path}", headers, body)
        SigV4Auth(Credentials(account.key["access_key_id"], account.key["secret_access_key"]), "sqs", NEAR).add_auth(
            request
        )
        connection = http.client.HTTPConnection(account.fleet.s3_address, timeout=30)
        connection.request("POST", path, body, dict(request.headers))
        response = connection.getresponse()
        return response.status, response.getheader("x-amzn-query-error"), response.read().decode()

    queue, path = Queue(client(account, host="localhost"), "wire"), f"/{account.id}/wire"
    assert queue.url == f"http://localhost:{account.fleet.port}{path}"
    assert post("Action=SendMessage&MessageBody=a+b", path)[0] == 200
    document = post("Action=ReceiveMessage&AttributeName=ApproximateReceiveCount", path)[2]
    assert (
        "<Attribute><Name>ApproximateReceiveCount</Name><Value>1</Value></Attribute>" in document
        and "<Body>a b</Body>" in document
    )
    for body, expected in {
        "": "MissingAction",
        "Action=Fly": "InvalidAction",
        "Action=SendMessage&MessageBody=%ff": "MalformedQueryString",
        "Action=SendMessage&MessageBody=a&MessageBody=b": "MalformedQueryString",
        "Action=SendMessage&MessageBody=a&Priority=1": INVALID,
    }.items():
        assert f"<Code>{expected}</Code>" in post(body, path)[2], body
    for body in ("{", "[]", json.dumps({"a": [0] * 5000})):
        assert post(body, action="ListQueues")[:2] == (400, "SerializationException;Sender")
    status, header, document = post('{"QueueName": "absent"}', action="GetQueueUrl")
    assert (status, header, json.loads(document)["__type"]) == (
        400,
        f"{MISSING};Sender",
        "com.amazonaws.sqs#QueueDoesNotExist",
    )


@pytest.mark.shared
def test_queue_calls_require_permissions(fleet, account):
    sqs, iam, denied = client(account), account.client("iam"), partial(refused, "AccessDenied")
    mine = Queue(sqs, "mine")
    private = Queue(sqs, "private", RedrivePolicy=redrive(mine.arn))
    arn = iam.create_user(UserName="worker")["User"]["Arn"]
    rights = policy(
        {"Action": "sqs:*", "Resource": mine.arn},
        {"Action": ["sqs:SetQueueAttributes", "sqs:StartMessageMoveTask"]},
        {"Action": ["sqs:CreateQueue", "sqs:TagQueue"], "Condition": {"StringEquals": {"aws:RequestTag/team": "a"}}},
    )
    iam.put_user_policy(UserName="worker", PolicyName="queues", PolicyDocument=rights)
    key = iam.create_access_key(UserName="worker")["AccessKey"]
    user = connect(sqs.meta.endpoint_url, key["AccessKeyId"], key["SecretAccessKey"])
    wait("the user's key", lambda: user.get_queue_url(QueueName="mine"))
    denied(user.list_queues)
    denied(user.create_queue, QueueName="new", tags={"team": "b"})
    user.create_queue(QueueName="new", tags={"team": "a"})
    for call in (
        user.receive_message,
        user.purge_queue,
        user.delete_queue,
        user.get_queue_attributes,
        user.list_queue_tags,
    ):
        denied(call, QueueUrl=private.url)
    denied(user.delete_message, QueueUrl=private.url, ReceiptHandle="any")

    denied(user.start_message_move_task, SourceArn=mine.arn)
    private.set(RedrivePolicy="")
    for source, target in ((mine, private), (private, mine)):
        denied(user.set_queue_attributes, QueueUrl=source.url, Attributes={"RedrivePolicy": redrive(target.arn)})
        denied(user.start_message_move_task, SourceArn=source.arn, DestinationArn=target.arn)

    send = partial(user.send_message_batch, Entries=entries({"MessageBody": "x"}))
    denied(send, QueueUrl=private.url)
    private.set(Policy=policy({"Principal": {"AWS": arn}, "Action": "sqs:SendMessage"}))
    assert arn in private.get("Policy")["Policy"] and outcomes(send(QueueUrl=private.url)) == [None]
    mine.set(Policy=policy({"Effect": "Deny", "Principal": "*", "Action": "sqs:SendMessage"}))
    denied(send, QueueUrl=mine.url)

    namesake = Queue(client(fleet.account("queue-namesake")), "private")
    denied(namesake.receive_message, QueueUrl=private.url)
    denied(namesake.sqs.get_queue_url, QueueName="private", QueueOwnerAWSAccountId=account.id)
    denied(namesake.set, RedrivePolicy=redrive(mine.arn))
    refused("ReceiptHandleIsInvalid", namesake.delete_message, ReceiptHandle=private.receive()[0]["ReceiptHandle"])


def files_with(fleet, wanted):
    """The files of the fleet that contain the text. Omits the large files that hold only objects or reserve space."""
    found = []
    for directory, _, names in os.walk(fleet.data):
        for path in (Path(directory, name) for name in names if not name.endswith((".extent", "start-room"))):
            try:
                found += [path] if path.is_file() and wanted.encode() in path.read_bytes() else []
            except FileNotFoundError:
                continue
    return found


def test_messages_are_encrypted_count_against_a_quota_and_move_with_their_receipts(fleet):
    account, secret, tag = fleet.account("a"), os.urandom(16).hex(), os.urandom(16).hex()
    queue = Queue(client(account), "jobs")
    queue.tag_queue(Tags={"visible": tag})
    queue.send_message(MessageBody=secret, MessageAttributes={"a": text(secret)})
    refused("InvalidMessageContents", queue.send_message, MessageBody=secret + "\0")
    [message] = queue.receive()
    fleet.run("account", "move", account.id)
    queue.change_message_visibility(ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
    assert queue.receive()[0]["Body"] == secret
    assert files_with(fleet, tag) and files_with(fleet, secret) == []
    queue.delete_message(ReceiptHandle=message["ReceiptHandle"])

    journal = fleet.run("audit", "--requests", "--account", account.id).stdout
    assert all(word in journal for word in ("CreateQueue", "TagQueue", "QueueName=jobs")), journal
    assert "Message" not in journal and "GetQueue" not in journal, journal

    def figure(name):
        return int(queue.get(f"Bulkhead{name}")[f"Bulkhead{name}"])

    assert [
        figure(name) for name in ("AccountBytes", "DroppedMessages", "ExpiredMessages", "UndeliverableMessages")
    ] == [0] * 4
    account.bucket("uploads")
    gone = Queue(queue.sqs, "gone")
    rules = [
        {"QueueArn": gone.arn, "Events": ["s3:ObjectRemoved:*"]},
        {"QueueArn": queue.arn, "Events": ["s3:ObjectCreated:*"]},
    ]
    for target in (gone, queue):
        target.set(Policy=policy({"Principal": {"Service": "s3.amazonaws.com"}, "Action": "sqs:SendMessage"}))
    account.s3.put_bucket_notification_configuration(
        Bucket="uploads", NotificationConfiguration={"QueueConfigurations": rules}
    )
    gone.delete_queue()
    fleet.run("account", "quota", account.id, "--bytes", "1MiB")
    wait("the quota", lambda: figure("AccountQuotaBytes") == (1 << 20) // 10)
    queue.send_message(MessageBody="x" * 250_000)
    assert figure("AccountBytes") > 250_000
    for protocol in PROTOCOLS:
        assert "quota" in str(
            refused("OverLimit", client(account, protocol).send_message, QueueUrl=queue.url, MessageBody="x")
        )
    account.fill("uploads", 2, size=1)
    account.s3.delete_object(Bucket="uploads", Key="k0")
    assert (figure("DroppedMessages"), figure("UndeliverableMessages")) == (2, 1)
    for message in queue.receive():
        queue.delete_message(ReceiptHandle=message["ReceiptHandle"])
    queue.send_message(MessageBody="there is room again")
