"""The server's side of the archive protocol: pieces, delta uploads and batches."""

import hashlib
import http.client
import json
import re
from contextlib import closing
from functools import partial
from random import Random

import pytest
from botocore.auth import HmacV1QueryAuth, S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support import archive_wire as wire
from support import dedup
from support.fleet import NEAR, read, wait
from support.identities import create_user
from support.policies import allow, deny, policy

pytestmark = pytest.mark.any_endpoint

DATA = Random(1).randbytes(3 << 20)
DENIED = "AccessDenied"


def md5(data):
    return hashlib.md5(data).hexdigest()


def refused(pattern, call, *arguments, **more):
    try:
        result = f"accepted: {call(*arguments, **more)}"
    except wire.Refused as error:
        result = str(error)
    assert re.match(pattern, result), result[:500]


def user(owner, name, *statements):
    account = create_user(owner, name, policy(allow("s3:ListAllMyBuckets"), *statements))
    wait("the user's key", account.s3.list_buckets)
    return account


def stored(account, name, data):
    bucket, key = name.split("/", 1)
    account.s3.put_object(Bucket=bucket, Key=key, Body=data)
    return wire.list_pieces(account, name)[0]


def keys(account, bucket, prefix):
    return [one["Key"] for one in account.s3.list_objects_v2(Bucket=bucket, Prefix=prefix).get("Contents", [])]


def damaged_packs(fleet, owner):
    data = Random(2).randbytes(1 << 20)
    pieces = stored(owner, "data/damaged", data)
    fleet.wait_for_copies(owner.cell(), 1_000_000)
    # The nodes store the two full chunks in either order.
    for at in (200_000, 200_000 + (512 << 10)):
        fleet.damage(owner.cell(), at)
    refused("DamagedPiece: .*data/damaged", wire.delta, owner, "data/bad", wire.reference("data/damaged", pieces), data)
    assert wire.get(owner, "data", ["damaged"]) == ["InternalError"]
    wire.delta(owner, "data/healed", wire.literal(data), data)
    assert read(owner.s3, "data", "healed") == data


def deltas(owner, pieces):
    before = dedup.sizes(owner, "data")[1]
    start = b"\0" + wire.number(100_000)
    steps = (
        wire.compressed(start, 1, len(start) + 100_000)
        + wire.zeros(300_000)
        + wire.reference("data/secret/a", pieces[2:])
        + wire.literal(b"end")
    )
    decoded = b"x" * 100_000 + bytes(300_000) + DATA[pieces[2].offset :] + b"end"
    assert wire.delta(owner, "data/b", steps, decoded) == md5(decoded)
    assert read(owner.s3, "data", "b") == decoded
    assert dedup.sizes(owner, "data")[1] - before < 1 << 20
    refused("PreconditionFailed", wire.delta, owner, "data/b", steps, decoded, headers={"If-None-Match": "*"})
    assert wire.delta(owner, "data/empty", b"", b"") == md5(b"")

    upload = owner.s3.create_multipart_upload(Bucket="data", Key="parts")["UploadId"]
    etag = wire.delta(owner, "data/parts", steps, decoded, f"&partNumber=1&uploadId={upload}")
    owner.s3.complete_multipart_upload(
        Bucket="data", Key="parts", UploadId=upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]}
    )
    assert wire.copy(owner, "data", "", "copied/", {"parts": md5(bytes.fromhex(etag)) + "-1"}) is None
    assert wire.get(owner, "data", ["copied/parts", "b"]) == [
        (md5(bytes.fromhex(etag)) + "-1", decoded),
        "BatchTooLarge",
    ]


def pages(owner):
    """An object with pieces of 34 packs needs two pages. The bytes have no boundaries, so each file is two pieces of the largest size."""
    files = {f"packs/{at}": bytes([at + 1]) * (512 << 10) for at in range(34)}
    steps = b"".join(wire.reference(f"data/{key}", stored(owner, f"data/{key}", data)) for key, data in files.items())
    wire.delta(owner, "data/joined", steps, b"".join(files.values()))
    first, second = wire.list_pieces(owner, "data/joined")
    assert [piece.offset for piece in first + second] == list(range(0, 17 << 20, 256 << 10))


def bad_deltas(owner, pieces):
    wrong = [*pieces[:-1], pieces[-1]._replace(fingerprint=bytes(16))]
    for expected, steps, decoded in [
        (
            f"InvalidPiece: .*byte {pieces[-1].offset} of data/secret/a.*fingerprint",
            wire.reference("data/secret/a", wrong),
            DATA,
        ),
        ("InvalidPiece: .*does not exist", wire.reference("data/none", pieces), DATA),
        # The client is still sending when the error occurs.
        ("InvalidPiece", wire.reference("data/none", pieces) + wire.literal(DATA[: 1 << 20]) * 16, DATA * 7),
        ("InvalidPiece: .*too short", wire.reference("data/secret/a", [pieces[0]._replace(offset=2**64 - 1)]), DATA),
        ("BadDigest", wire.literal(b"abc"), b"abd"),
        ("IncompleteBody", wire.literal(b"ab"), b"abc"),
        ("InvalidRequest: .*more bytes", wire.zeros(2**60), b"abc"),
        ("InvalidRequest: .*length", wire.literal(b"abc") + b"\0", b"abc"),
        ("InvalidRequest: .*too many steps", wire.literal(b"a") * 17, b"a" * 17),
        ("InvalidRequest: .*decompressed", wire.compressed(b"\0", 10_000, 1000), DATA),
        ("InvalidRequest: .*allowed", wire.compressed(b"\0", 10_000, 10**9 + 1), DATA),
    ]:
        refused(expected, wire.delta, owner, "data/bad", steps, decoded)
    refused("InvalidRequest: .*Content-MD5", wire.send, owner, "PUT", "/data/bad?bulkhead-delta=1", wire.literal(b"a"))
    refused(
        "EntityTooLarge",
        wire.send,
        owner,
        "PUT",
        f"/data/bad?bulkhead-delta={2**64 - 1}",
        wire.zeros(2**64 - 1),
        wire.md5_header(b""),
    )

    credentials = Credentials(owner.key["access_key_id"], owner.key["secret_access_key"])
    for expected, signer, headers in [
        (b"XAmzContentSHA256Mismatch", S3SigV4Auth(credentials, "s3", NEAR), wire.md5_header(b"a")),
        (b"in the Authorization header", S3SigV4QueryAuth(credentials, "s3", NEAR), {}),
        (b"SignatureDoesNotMatch", HmacV1QueryAuth(credentials), {}),
    ]:
        signed = AWSRequest("PUT", f"http://{owner.fleet.s3_address}/data/bad?bulkhead-delta=1", headers)
        signer.add_auth(signed)
        with closing(http.client.HTTPConnection(owner.fleet.s3_address, timeout=60)) as connection:
            connection.request("PUT", "/" + signed.url.split("/", 3)[3], wire.literal(b"a"), dict(signed.headers))
            assert expected in (body := connection.getresponse().read()), (signer, body)
    assert keys(owner, "data", "bad") == []


def unreadable_pieces(owner, pieces):
    everything = allow("s3:*", ["arn:aws:s3:::data", "arn:aws:s3:::data/*"])
    limited = user(owner, "limited", everything, deny("s3:GetObject", "arn:aws:s3:::data/secret/*"))
    refused(DENIED, wire.list_pieces, limited, "data/secret/a")
    refused(f"{DENIED}: .*s3:GetPieceFilter", wire.get_filter, limited, "data")
    refused(f"{DENIED}: .*s3:GetObject", wire.delta, limited, "data/bad", wire.reference("data/secret/a", pieces), DATA)
    assert wire.find(limited, "data", pieces) == {}
    # `b` shares the pack, but not its first pieces.
    shown = {piece.fingerprint for piece in wire.list_pieces(limited, "data/b")[0]}
    assert pieces[20].fingerprint in shown and pieces[0].fingerprint not in shown
    blind = user(owner, "blind", allow(["s3:GetObject", "s3:GetPieceFilter"]))
    assert wire.get_filter(blind, "data")[1](pieces[0]) and wire.find(blind, "data", pieces) == {}


def other_tenants(fleet, owner, pieces):
    """Not even a bucket policy lets another account use pieces, in the same cell or another."""
    other = fleet.account("b")
    other.bucket("theirs")
    shared = allow("s3:*", ["arn:aws:s3:::data", "arn:aws:s3:::data/*"], Principal={"AWS": other.id})
    owner.s3.put_bucket_policy(Bucket="data", Policy=policy(shared))
    for moves in (False, True):
        if moves:
            fleet.run("account", "move", other.id)
        key, passes = wire.get_filter(other, "theirs")
        assert key != wire.get_filter(owner, "data")[0] and not any(map(passes, pieces))
        assert wire.find(other, "theirs", pieces) == {}
        refused(
            f"{DENIED}: .*own account", wire.delta, other, "theirs/bad", wire.reference("data/secret/a", pieces), DATA
        )
        refused(DENIED, wire.delta, other, "data/bad", wire.literal(b"a"), b"a")
        refused(DENIED, wire.list_pieces, other, "data/secret/a")
        refused(DENIED, wire.get_filter, other, "data")
        refused(DENIED, wire.find, other, "data", pieces)
        refused(DENIED, wire.get, other, "data", ["b"])


@dedup.steady
def test_a_delta_references_only_intact_pieces_that_its_caller_may_read(fleet):
    owner = fleet.account("a")
    owner.bucket("data")
    dedup.enable(owner, "data")
    damaged_packs(fleet, owner)
    pieces = stored(owner, "data/secret/a", DATA)
    assert [piece.offset + piece.length for piece in pieces] == [*(piece.offset for piece in pieces[1:]), len(DATA)]
    assert 6 <= sum(map(wire.get_filter(owner, "data")[1], pieces)) < len(pieces) / 2
    assert wire.find(owner, "data", [*pieces[:9], wire.Piece(0, 1, bytes(16))]) == {"data/secret/a": pieces[:9]}
    deltas(owner, pieces)
    pages(owner)
    bad_deltas(owner, pieces)
    unreadable_pieces(owner, pieces)
    other_tenants(fleet, owner, pieces)


def batches(owner):
    files = {f"{at:03}": DATA[at : at + (50_000 if at % 50 == 1 else at)] for at in range(250)}
    etags = {name: md5(data) for name, data in files.items()}
    assert wire.put(owner, "files", {f"1/{name}": data for name, data in files.items()}) == list(etags.values())
    assert wire.copy(owner, "files", "1/", "2/", etags | {"007": md5(b"stale")}) == list(etags.values())
    assert wire.copy(owner, "files", "1/", "2/", {"001": etags["001"], "none": ""}) == [etags["001"], "NoSuchKey"]
    assert keys(owner, "files", "2/") == []
    logical, size = dedup.sizes(owner, "files")
    assert wire.copy(owner, "files", "1/", "2/", etags) is None
    assert dedup.sizes(owner, "files") == (2 * logical, size)
    owner.s3.delete_objects(Bucket="files", Delete={"Objects": [{"Key": f"1/{name}"} for name in files]})
    assert wire.get(owner, "files", [f"2/{name}" for name in files]) == [(md5(data), data) for data in files.values()]

    absent = {"If-None-Match": "*"}
    assert wire.put(owner, "files", {"2/001": b"", "1/001": b"a"}, absent) == ["PreconditionFailed", md5(b"a")]
    assert wire.copy(owner, "files", "1/", "2/", {"001": md5(b"a")}, absent) == ["PreconditionFailed"]
    refused("NotImplemented: .*x-amz-acl", wire.put, owner, "files", {"k": b""}, {"x-amz-acl": "private"})
    refused("InvalidRequest: .*too long", wire.get, owner, "files", list(map(str, range(251))))
    refused("InvalidRequest: .*distinct", wire.copy, owner, "files", "2/", "2/", etags)
    refused(
        "InvalidRequest: .*decompressed",
        wire.send,
        owner,
        "POST",
        "/files?bulkhead-put",
        wire.compressed(b"\1", 10_000, 5 << 20),
    )

    kms = {"x-amz-server-side-encryption": "aws:kms"}
    assert wire.copy(owner, "files", "1/", "kms/", {"001": md5(b"a")}, kms) == ["NotShareable"]
    [etag] = wire.put(owner, "files", {"kms/a": b"a"}, kms)
    assert wire.copy(owner, "files", "kms/", "3/", {"a": etag}) == ["NotShareable"]
    assert wire.copy(owner, "files", "kms/", "3/", {"a": etag}, kms) is None
    assert owner.s3.head_object(Bucket="files", Key="3/a")["ServerSideEncryption"] == "aws:kms"
    assert wire.get(owner, "files", ["3/a"]) == [(etag, b"a")]


def locks_and_events(owner):
    owner.bucket("locked", lock=True)
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    owner.s3.put_object_lock_configuration(
        Bucket="locked", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
    )
    sqs = owner.client("sqs")
    queue = sqs.create_queue(QueueName="events")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    rules = {"QueueConfigurations": [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}]}
    owner.s3.put_bucket_notification_configuration(
        Bucket="locked", NotificationConfiguration=rules, SkipDestinationValidation=True
    )
    wire.put(owner, "locked", {"a": b"a", "b": b"b"})
    assert wire.copy(owner, "locked", "", "2/", {"a": md5(b"a"), "b": md5(b"b")}) is None
    heads = [owner.s3.head_object(Bucket="locked", Key=key) for key in ("a", "2/a", "2/b")]
    assert {head["ObjectLockMode"] for head in heads} == {"GOVERNANCE"} and len(
        {head["VersionId"] for head in heads}
    ) == 3
    events = {}

    def received():
        for message in sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10).get("Messages", []):
            events.update(
                (record["s3"]["object"]["key"], record["eventName"])
                for record in json.loads(message["Body"]).get("Records", [])
            )
        return len(events) == 4

    wait("the events", received)
    assert sorted(events.values()) == ["ObjectCreated:Copy"] * 2 + ["ObjectCreated:Put"] * 2, events


def permissions_and_logs(fleet, owner):
    source = {"StringLike": {"s3:x-amz-copy-source": "files/own/fixed"}}
    limited = user(
        owner,
        "limited",
        allow(["s3:GetObject", "s3:PutObject"], "arn:aws:s3:::files/own/*"),
        deny("s3:PutObject", Condition=source),
    )
    a = md5(b"a")

    def logged():
        """Nodes start to log a bucket some time after the setting, so each round makes the requests again."""
        assert wire.put(limited, "files", {"own/a": b"a", "own/fixed": b"a", "other": b"a"}) == [a, a, DENIED]
        assert wire.get(limited, "files", ["own/a", "1/001", "own/none"]) == [(a, b"a"), DENIED, DENIED]
        assert wire.copy(limited, "files", "own/", "own/2/", {"a": a}) is None
        text = b"".join(read(owner.s3, "logs", key) for key in keys(owner, "logs", "")).decode()
        lines = set(re.findall(r'BATCH\.(\w+)\.OBJECT (\S+) "-" (\d+)', text))
        return lines >= {
            ("PUT", "own/a", "200"),
            ("PUT", "other", "403"),
            ("GET", "own/a", "200"),
            ("GET", "1/001", "403"),
            ("COPY", "own/2/a", "200"),
        }

    wait("the access log", logged)
    assert wire.copy(limited, "files", "1/", "own/", {"001": a}) == [DENIED]
    assert wire.copy(limited, "files", "own/", "other/", {"a": a}) == [DENIED]
    assert wire.copy(limited, "files", "own/", "own/3/", {"a": a, "fixed": a}) == [a, DENIED]
    for key, actions in [("own/a", {"PutObjects"}), ("own/2/a", {"CopyObjects"}), ("other", set()), ("own/3/a", set())]:
        assert (
            set(re.findall(r"\w+Objects", fleet.run("audit", "--bucket", "files", "--object", key).stdout)) == actions
        ), key


def after_a_move(fleet, owner):
    dedup.enable(owner, "files")
    pieces = stored(owner, "files/2/large", DATA)
    etags = {"large": md5(DATA), "002": md5(DATA[2:4])}
    assert wire.copy(owner, "files", "2/", "4/", etags) is None
    size = dedup.sizes(owner, "files")[1]
    fleet.run("account", "move", owner.id)
    assert wire.copy(owner, "files", "4/", "5/", etags) is None
    assert dedup.sizes(owner, "files")[1] == size
    assert wire.get(owner, "files", ["5/002"]) == [(etags["002"], DATA[2:4])]
    assert wire.delta(owner, "files/6/large", wire.reference("files/5/large", pieces), DATA) == md5(DATA)


def rate_limits(fleet, owner):
    """At one request a second, only the debt of a batch makes a client wait for a minute."""
    fleet.run("account", "limits", owner.id, "--read-requests", 1, "--write-requests", 1)
    names = wire.listed([wire.sized(str(at)) for at in range(250)])
    for call, message in [("get", names), ("copy", wire.sized("a") + wire.sized("b") + names + bytes(32))]:
        send = partial(dedup.request, owner, "POST", f"/files?bulkhead-{call}", wire.frame(message))
        wait("a long Retry-After", lambda send=send: int(send().headers.get("Retry-After", 0)) == 60)


@dedup.steady
def test_each_item_of_a_batch_is_treated_like_a_single_call(fleet):
    fleet.run("setting", "set", "cell.access-log-seconds", 1, "--bake-seconds", 0)
    owner = fleet.account("a")
    owner.bucket("files")
    owner.bucket("logs")
    owner.s3.put_bucket_logging(
        Bucket="files", BucketLoggingStatus={"LoggingEnabled": {"TargetBucket": "logs", "TargetPrefix": ""}}
    )
    batches(owner)
    locks_and_events(owner)
    permissions_and_logs(fleet, owner)
    after_a_move(fleet, owner)
    rate_limits(fleet, owner)
