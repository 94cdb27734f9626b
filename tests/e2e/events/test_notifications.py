"""Bucket notifications and ListenBucketNotification."""

import http.client
import json
import re
import time
from urllib.parse import quote

import pytest
import urllib3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support.errors import error
from support.fleet import DEADLINE_SECONDS, NEAR, Account, compliance, wait
from support.identities import create_user

pytestmark = [pytest.mark.shared, pytest.mark.any_endpoint]

BUCKET = "notified"
STREAMED = "streamed"
CREATED = "s3:ObjectCreated:*"
ALL = [
    CREATED,
    "s3:ObjectRemoved:*",
    "s3:ObjectTagging:*",
    "s3:ObjectAcl:Put",
    "s3:ObjectRetention:Put",
    "s3:MultipartUpload:*",
]


def allow(action, **more):
    return json.dumps(
        {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": action, "Resource": "*", **more}]}
    )


class Queue:
    def __init__(self, account, name, source=BUCKET):
        policy = allow(
            "sqs:SendMessage",
            Principal={"Service": "s3.amazonaws.com"},
            Condition={"ArnEquals": {"aws:SourceArn": f"arn:aws:s3:::{source}"}},
        )
        self.sqs, self.arn = (account.client("sqs"), f"arn:aws:sqs:{NEAR}:{account.id}:{name}")
        self.url = self.sqs.create_queue(QueueName=name, Attributes={"Policy": policy, "VisibilityTimeout": "3600"})[
            "QueueUrl"
        ]

    def drain(self):
        """Does not wait: an event is stored before its request is acknowledged."""
        bodies = []
        while messages := self.sqs.receive_message(QueueUrl=self.url, MaxNumberOfMessages=10).get("Messages"):
            bodies += [json.loads(message["Body"]) for message in messages]
        return bodies

    def records(self):
        return [record for body in self.drain() for record in body["Records"]]


def rule(arn, events=(CREATED,), **filters):
    rules = [{"Name": name, "Value": value} for name, value in filters.items()]
    return {"QueueArn": arn, "Events": list(events)} | ({"Filter": {"Key": {"FilterRules": rules}}} if rules else {})


def configure(account, *rules, skip=False, **more):
    configuration = {"QueueConfigurations": list(rules), **more}
    account.s3.put_bucket_notification_configuration(
        Bucket=BUCKET, NotificationConfiguration=configuration, SkipDestinationValidation=skip
    )


def check_validation(account, queue):
    closed = Queue(account, "closed", source="another")
    removals = rule(queue.arn, ["s3:ObjectRemoved:*"])
    for rules in (
        [rule(queue.arn, Prefix="a"), rule(queue.arn, ["s3:ObjectCreated:Put"], Prefix="ab", Suffix="c")],
        [rule(queue.arn) | {"Id": "same"}, removals | {"Id": "same"}],
        [rule(queue.arn, ["s3:ObjectEaten:*"])],
        [rule(queue.arn, Infix="a")],
        [rule(queue.arn, Prefix="a", prefix="b")],
        [rule(queue.arn, Prefix="a" * 1025)],
        [rule(queue.arn, Prefix=f"{n}/") for n in range(101)],
        [rule("work")],
        [rule(queue.arn.replace(NEAR, "elsewhere"))],
        [removals, rule(queue.arn + "-missing")],
        [removals, rule(closed.arn)],
    ):
        assert error(configure, account, *rules) == "InvalidArgument", rules
    assert error(configure, account, rule(queue.arn.replace(account.id, "123456789012"))) == "AccessDenied"
    assert error(configure, account, EventBridgeConfiguration={}) == "NotImplemented"
    assert (
        error(configure, create_user(account, "limited", allow("s3:*")), rule(closed.arn), skip=True) == "AccessDenied"
    )
    assert "QueueConfigurations" not in account.s3.get_bucket_notification_configuration(Bucket=BUCKET)
    configure(account, rule(closed.arn), skip=True)
    assert queue.drain() == closed.drain() == []


def check_filters_and_format(account, queue):
    rules = [rule(queue.arn, Prefix="in/a+b%3D", Suffix=suffix) | {"Id": suffix} for suffix in (".mp4", ".mov")]
    configure(account, *rules)
    assert account.s3.get_bucket_notification_configuration(Bucket=BUCKET)["QueueConfigurations"] == rules
    assert [(test["Event"], test["Bucket"]) for test in queue.drain()] == [("s3:TestEvent", BUCKET)]
    for key in ("out/a b=.mp4", "in/a b=.txt", "in/a b=+é.mp4"):
        put = account.s3.put_object(Bucket=BUCKET, Key=key, Body=b"video")
    [record] = queue.records()
    assert re.fullmatch(r"[-\d]{10}T[:\d]{8}\.\d{3}Z", record.pop("eventTime"))
    assert re.fullmatch("[0-9A-F]{16}", record["s3"]["object"].pop("sequencer"))
    assert record == {
        "eventVersion": "2.5",
        "eventSource": "aws:s3",
        "awsRegion": NEAR,
        "eventName": "ObjectCreated:Put",
        "userIdentity": {"principalId": f"AWS:{account.id}"},
        "requestParameters": {"sourceIPAddress": "127.0.0.1"},
        "responseElements": {"x-amz-request-id": put["ResponseMetadata"]["RequestId"], "x-amz-id-2": "bulkhead"},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": ".mp4",
            "bucket": {"name": BUCKET, "ownerIdentity": {"principalId": account.id}, "arn": f"arn:aws:s3:::{BUCKET}"},
            "object": {
                "key": "in/a+b%3D%2B%C3%A9.mp4",
                "size": 5,
                "eTag": put["ETag"].strip('"'),
                "versionId": put["VersionId"],
            },
        },
    }, record


def check_event_types(account, queue):
    s3, at, sequencers = account.s3, {"Bucket": BUCKET, "Key": "k"}, []

    def has(result, *names):
        records = queue.records()
        assert tuple(record["eventName"] for record in records) == names, records
        sequencers.extend(record["s3"]["object"]["sequencer"] for record in records)
        return result

    configure(account, rule(queue.arn, ALL), skip=True)
    first = has(s3.put_object(**at, Body=b"1"), "ObjectCreated:Put")["VersionId"]
    assert has(error(s3.put_object, **at, IfNoneMatch="*")) == "PreconditionFailed"
    form = s3.generate_presigned_post(BUCKET, "k")
    fields = form["fields"] | {"file": ("k", b"2")}
    has(urllib3.request("POST", form["url"], fields=fields, timeout=120), "ObjectCreated:Post")
    has(s3.copy_object(**at, CopySource=at | {"VersionId": first}), "ObjectCreated:Copy")
    done, aborted = (at | {"UploadId": s3.create_multipart_upload(**at)["UploadId"]} for _ in range(2))
    has(s3.upload_part_copy(**aborted, PartNumber=1, CopySource=at), "MultipartUpload:PartCopied")
    has(s3.abort_multipart_upload(**aborted), "MultipartUpload:Aborted")
    parts = [
        {
            "PartNumber": 1,
            "ETag": has(s3.upload_part(**done, PartNumber=1, Body=b"3"), "MultipartUpload:PartUploaded")["ETag"],
        }
    ]
    locked = has(
        s3.complete_multipart_upload(**done, MultipartUpload={"Parts": parts}), "ObjectCreated:CompleteMultipartUpload"
    )["VersionId"]
    has(s3.put_object_tagging(**at, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]}), "ObjectTagging:Put")
    has(s3.delete_object_tagging(**at), "ObjectTagging:Delete")
    has(s3.delete_object_tagging(**at))
    s3.put_bucket_ownership_controls(
        Bucket=BUCKET, OwnershipControls={"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}
    )
    s3.delete_public_access_block(Bucket=BUCKET)
    has(s3.put_object_acl(**at, ACL="public-read"), "ObjectAcl:Put")
    retention = {"Mode": "COMPLIANCE", "RetainUntilDate": compliance()["ObjectLockRetainUntilDate"]}
    has(s3.put_object_retention(**at, Retention=retention), "ObjectRetention:Put")
    has(account.fleet.run("account", "move", account.id, "--to", account.other_cell()))
    has(s3.delete_object(**at), "ObjectRemoved:DeleteMarkerCreated")
    versions = [{"Key": "k", "VersionId": version} for version in (locked, first, first)]
    has(s3.delete_objects(Bucket=BUCKET, Delete={"Objects": versions}), "ObjectRemoved:Delete")
    assert sequencers == sorted(set(sequencers))
    configure(account)
    has(s3.put_object(**at))


def check_topic(account, queue):
    sns = account.client("sns")
    topic = sns.create_topic(Name="topic")["TopicArn"]
    configure(account, TopicConfigurations=[{"TopicArn": topic, "Events": [CREATED]}])
    queue.sqs.set_queue_attributes(
        QueueUrl=queue.url, Attributes={"Policy": allow("sqs:SendMessage", Principal={"Service": "sns.amazonaws.com"})}
    )
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue.arn)
    account.s3.put_object(Bucket=BUCKET, Key="published")
    [envelope] = queue.drain()
    assert json.loads(envelope["Message"])["Records"][0]["s3"]["object"]["key"] == "published"


def test_notifications_are_validated_and_report_every_change(account):
    account.bucket(BUCKET, lock=True)
    configure(account)
    queue = Queue(account, "work")
    for check in (check_validation, check_filters_and_format, check_event_types, check_topic):
        check(account, queue)


class Stream:
    """The request of `mc watch`."""

    def __init__(self, account, events=(CREATED, "s3:ObjectRemoved:*", "s3:ObjectAccessed:*"), prefix=""):
        path = (
            f"/{STREAMED}/?"
            + "".join(f"events={quote(event)}&" for event in events)
            + f"ping=1&prefix={prefix}&suffix="
        )
        request = AWSRequest("GET", f"http://{account.fleet.s3_address}{path}")
        S3SigV4Auth(Credentials(account.key["access_key_id"], account.key["secret_access_key"]), "s3", NEAR).add_auth(
            request
        )
        self.connection = http.client.HTTPConnection(account.fleet.s3_address, timeout=DEADLINE_SECONDS)
        self.connection.request("GET", path, headers=dict(request.headers))
        self.response = self.connection.getresponse()
        self.status, self.body = self.response.status, b""

    def line(self):
        """The next line that is not a ping."""
        deadline = time.monotonic() + DEADLINE_SECONDS
        while b"\n" not in self.body:
            more = self.response.read1()
            assert more and time.monotonic() < deadline, f"the stream has no further line after {self.body}"
            self.body = (self.body + more).replace(b'{"Records":[]}\n', b"")
        line, self.body = self.body.split(b"\n", 1)
        return line.decode()

    def event(self):
        [record] = json.loads(self.line())["Records"]
        return record["eventName"], record["s3"]["object"]["key"]

    def assert_ends(self, reason):
        line = self.line()
        assert line.startswith("The stream of events has ended.") and reason in line, line
        assert self.response.read() == b""


def test_notifications_reach_a_slow_listener_or_its_stream_fails(fleet, account):
    account.bucket(STREAMED, versions=True)
    s3, iam, slow = account.s3, account.client("iam"), Stream(account, prefix="k")
    assert slow.status == 200, slow.response.read()
    assert [Stream(account, [event]).status for event in ("s3:ObjectAccessed:*", "nonsense")] == [501, 400]
    assert "QueueUrls" not in account.client("sqs").list_queues()

    # Five megabytes of events, which the listener reads only afterwards.
    keys = [f"k {n:01000}" for n in range(1000)]
    s3.put_object(Bucket=STREAMED, Key="other")
    for _ in range(3):
        s3.delete_objects(Bucket=STREAMED, Delete={"Objects": [{"Key": key} for key in keys], "Quiet": True})
    for key in keys * 3:
        assert slow.event() == ("s3:ObjectRemoved:DeleteMarkerCreated", key)

    stranger = fleet.account("stream-stranger")
    s3.put_bucket_policy(
        Bucket=STREAMED, Policy=allow("s3:*", Principal={"AWS": stranger.id}, Resource=f"arn:aws:s3:::{STREAMED}")
    )
    assert Stream(stranger).status == 403
    users = [create_user(account, name, allow("s3:*")) for name in ("denied", "deleted")]
    denied, deleted = map(Stream, users)
    iam.delete_user_policy(UserName="denied", PolicyName="own")
    iam.delete_access_key(UserName="deleted", AccessKeyId=users[1].key["access_key_id"])
    denied.assert_ends("AccessDenied")
    deleted.assert_ends("InvalidAccessKeyId")

    set_key = ("key", "create", account.id, "--key-id", "listener", "--secret-env", "SECRET", "--replace")
    fleet.run(*set_key, env={"SECRET": "the old secret"})
    key = {"account_id": account.id, "access_key_id": "listener", "secret_access_key": "the old secret"}
    chosen = Account(fleet, key)
    wait("the chosen key", chosen.s3.list_buckets)
    outdated = Stream(chosen)
    fleet.run(*set_key, env={"SECRET": "the new secret"})
    outdated.assert_ends("InvalidAccessKeyId")

    def admitted():
        stream = Stream(account, prefix="idle")
        return stream.status == 200 and stream

    others = [wait("room for a listener", admitted, 60) for _ in range(31)]
    assert b"too many listeners" in Stream(account).response.read()
    for stream in others:
        stream.connection.close()
    wait("the removal of a listener, long before its lease ends", admitted, 60)

    fleet.run("account", "move", account.id, "--to", account.other_cell())
    slow.assert_ends("moving")
    again = Stream(account)
    s3.put_object(Bucket=STREAMED, Key="moved")
    assert again.event() == ("s3:ObjectCreated:Put", "moved")

    # Messages may use a tenth of the quota, which leaves no room for any event.
    fleet.run("account", "quota", account.id, "--bytes", 1)
    wait("the quota", lambda: error(s3.put_object, Bucket=STREAMED, Key="large", Body=b"large") == "QuotaExceeded")
    lossy = Stream(account)
    s3.delete_object(Bucket=STREAMED, Key="moved")
    lossy.assert_ends("Events were lost")
