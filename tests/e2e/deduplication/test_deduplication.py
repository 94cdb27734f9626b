"""Copies by reference and deduplicating buckets save space, and otherwise behave like any copy or bucket."""

import hashlib
import itertools
import json
import random
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
import urllib3
from support.dedup import document, enable, is_enabled, request, setting, sizes, steady
from support.errors import error
from support.fleet import compliance, moment, read, wait
from support.identities import create_user
from support.policies import allow, policy
from support.signals import metrics

pytestmark = pytest.mark.any_endpoint

MIB = 1 << 20


def data(seed, size=MIB):
    """The default size makes a node catch up with the leader before it stores the body, so the node knows all earlier packs."""
    return random.Random(seed).randbytes(size)


def etag(body):
    return f'"{hashlib.md5(body).hexdigest()}"'


def stored(account):
    return account.fleet.json("usage", account.id)["accounts"][0]["current"]["stored_bytes"]


def neighbours(fleet):
    """Returns two accounts in the same cell."""
    owner, other = fleet.account("owner"), fleet.account("other")
    if other.cell() != owner.cell():
        fleet.run("account", "move", other.id, "--to", owner.cell())
    return owner, other


def grant(owner, bucket, other):
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    owner.s3.put_bucket_policy(Bucket=bucket, Policy=policy(allow("s3:*", resources, Principal={"AWS": other.id})))


def encryptions(account, bucket):
    """Returns the parameters of writes with different keys, by name."""
    kms, named = account.client("kms"), {"ServerSideEncryption": "aws:kms"}
    rule = {
        "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"},
        "BlockedEncryptionTypes": {"EncryptionType": ["NONE"]},
    }
    account.s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})
    return {
        "s3": {"ServerSideEncryption": "AES256"},
        "managed": named,
        "context": named | {"SSEKMSEncryptionContext": "eyJhIjoiYiJ9"},
        "named": named | {"SSEKMSKeyId": kms.create_key()["KeyMetadata"]["KeyId"]},
        "customer-a": {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "a" * 32},
        "customer-b": {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "b" * 32},
    }


def customer_key(mode, prefix=""):
    return {prefix + name: value for name, value in mode.items() if name.startswith("SSECustomer")}


def upload(s3, bucket, key, parts, **more):
    """Makes an object of parts, each of which is bytes or the parameters of a copy. Returns the parts' ETags and checksums."""
    at, listed = {"Bucket": bucket, "Key": key}, []
    at["UploadId"] = s3.create_multipart_upload(**at, ChecksumAlgorithm="CRC32", **more)["UploadId"]
    for number, part in enumerate(parts, 1):
        if isinstance(part, bytes):
            done = s3.upload_part(**at, PartNumber=number, Body=part, ChecksumAlgorithm="CRC32")
        else:
            done = s3.upload_part_copy(**at, PartNumber=number, **part)["CopyPartResult"]
        listed.append({"PartNumber": number, "ETag": done["ETag"], "ChecksumCRC32": done["ChecksumCRC32"]})
    s3.complete_multipart_upload(**at, MultipartUpload={"Parts": listed})
    return listed


def copies_share_only_under_the_same_key(account):
    for bucket, body in (("inline", data(1, 1000)), ("chunks", data(2, 70_000))):
        account.bucket(bucket)
        s3, modes = account.s3, encryptions(account, bucket)
        etags = {
            name: s3.put_object(Bucket=bucket, Key=name, Body=body, **mode)["ETag"] for name, mode in modes.items()
        }
        logical = used = len(modes) * len(body)
        for source, target in itertools.product(modes, modes):
            keys = modes[target] | customer_key(modes[source], "CopySource")
            copied = s3.copy_object(Bucket=bucket, Key=f"{source}/{target}", CopySource=f"{bucket}/{source}", **keys)
            logical, used = logical + len(body), used + (0 if source == target else len(body))
            assert (copied["CopyObjectResult"]["ETag"], sizes(account, bucket)) == (etags[target], (logical, used)), (
                bucket,
                source,
                target,
            )
        wrong = modes["customer-a"] | customer_key(modes["customer-b"], "CopySource")
        assert (
            error(s3.copy_object, Bucket=bucket, Key="wrong", CopySource=f"{bucket}/customer-a", **wrong)
            == "InvalidRequest"
        )
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": name} for name in modes]})
        assert sizes(account, bucket) == (used, used)
        for source, target in itertools.product(modes, modes):
            assert read(s3, bucket, f"{source}/{target}", **customer_key(modes[target])) == body, (
                bucket,
                source,
                target,
            )
        account.client("kms").disable_key(KeyId=modes["named"]["SSEKMSKeyId"])
        assert read(s3, bucket, "named/named") == "KMS.DisabledException" and read(s3, bucket, "named/s3") == body


def copies_of_ranges_outlive_their_source(account):
    s3, body, cut = account.s3, data(3, 5 * MIB + 100), 5 * MIB + 7
    for bucket in ("source", "ranges"):
        account.bucket(bucket)
    s3.put_object(Bucket="source", Key="k", Body=body)
    before, whole = stored(account), {"CopySource": "source/k"}
    parts = upload(
        s3,
        "ranges",
        "parts",
        [whole | {"CopySourceRange": f"bytes=7-{cut - 1}"}, whole | {"CopySourceRange": "bytes=3-70002"}],
    )
    assert [part["ETag"] for part in parts] == [etag(body[7:cut]), etag(body[3:70_003])]
    joined = body[7:cut] + body[3:70_003]
    copied = s3.copy_object(Bucket="ranges", Key="joined", CopySource="ranges/parts", ChecksumAlgorithm="SHA256")[
        "CopyObjectResult"
    ]
    assert copied["ETag"] == etag(joined) and "ChecksumSHA256" in copied
    upload(s3, "ranges", "twice", [whole, whole])
    s3.copy_object(
        Bucket="ranges", Key="twice", CopySource="ranges/twice", MetadataDirective="REPLACE", Metadata={"a": "b"}
    )
    assert stored(account) == before and sizes(account, "ranges") == (2 * len(joined) + 2 * len(body), len(body))

    s3.delete_object(Bucket="source", Key="k")
    s3.delete_bucket(Bucket="source")
    for key, expected in (("parts", joined), ("twice", body * 2), ("joined", joined)):
        assert read(s3, "ranges", key, ChecksumMode="ENABLED") == expected, key
        s3.delete_object(Bucket="ranges", Key=key)
    assert stored(account) == before - len(body) and sizes(account, "ranges") == (0, 0)

    for bucket, key, more in (
        ("inline", "s3/s3", {}),
        ("chunks", "managed/managed", {"ServerSideEncryption": "aws:kms"}),
    ):
        upload(s3, "ranges", bucket, [{"CopySource": f"{bucket}/{key}", "CopySourceRange": "bytes=10-19"}], **more)
        assert read(s3, "ranges", bucket) == read(s3, bucket, key)[10:20]
    assert sizes(account, "ranges") == (20, 20)


def usage_shows_the_saving(account):
    fleet = account.fleet
    assert "LOGICAL" not in fleet.run("usage").stdout
    account.bucket("first")
    account.bucket("second")
    account.s3.put_object(Bucket="first", Key="k", Body=data(4))
    for bucket in ("first", "second"):
        account.s3.copy_object(Bucket=bucket, Key="copy", CopySource="first/k")
    (used,) = (one for one in fleet.json("usage")["accounts"] if one["account_id"] == account.id)
    assert used["current"] == {"logical_bytes": 3 * MIB, "stored_bytes": MIB}
    assert [one["current"] for one in used["buckets"] if one["bucket"]] == [
        {"logical_bytes": n * MIB, "stored_bytes": MIB} for n in (2, 1)
    ]
    assert re.search(r"owner.* 3\.0 MiB +1\.0 MiB\n", fleet.run("usage").stdout)
    assert re.search(r"\nfirst +2\.0 MiB +1\.0 MiB\n", fleet.run("usage", account.id, "--buckets").stdout)
    wait(
        "the metric",
        lambda: re.search(rf"\nbulkhead_cell_saved_bytes\S* {2 * MIB}\n", metrics(fleet, f"{account.cell()}-1")),
    )


def accounts_share_nothing(owner, other):
    body = data(5)
    for account, bucket in ((owner, "ours"), (other, "theirs")):
        account.bucket(bucket)
        enable(account, bucket)
    other.bucket("copies")
    grant(owner, "ours", other)
    owner.s3.put_object(Bucket="ours", Key="k", Body=body)
    before = stored(owner)
    other.s3.put_object(Bucket="theirs", Key="k", Body=body)
    other.s3.copy_object(Bucket="copies", Key="k", CopySource="ours/k")
    other.s3.put_object(Bucket="ours", Key="guess", Body=body)
    assert stored(other) >= 2 * MIB and stored(owner) == before + MIB
    for account, expected in ((owner, {"x-bulkhead-logical-bytes", "x-bulkhead-stored-bytes"}), (other, set())):
        headers = account.s3.head_bucket(Bucket="ours")["ResponseMetadata"]["HTTPHeaders"]
        assert {name for name in headers if name.startswith("x-bulkhead")} == expected
    owner.fleet.purge(owner)
    assert read(other.s3, "theirs", "k") == read(other.s3, "copies", "k") == body


# In CI, the simulations copy objects and ranges, and recount the shared blobs.
@pytest.mark.release
@steady
def test_copies_share_bytes_within_an_account(fleet):
    owner, other = neighbours(fleet)
    for check in (usage_shows_the_saving, copies_share_only_under_the_same_key, copies_of_ranges_outlive_their_source):
        check(owner)
    accounts_share_nothing(owner, other)


def the_setting_is_checked(account):
    account.bucket("setting")
    for body in (
        document("Suspended"),
        b"<DeduplicationConfiguration/>",
        document("Enabled").replace(b"<S", b"<Size/><S"),
        b"<",
    ):
        response = setting(account, "PUT", "setting", body)
        assert response.status == 400 and b"MalformedXML" in response.body, response
    assert setting(account, "PUT", "missing", document("Enabled")).status == 404
    assert request(account, "DELETE", "/setting?deduplication").status == 405
    assert not is_enabled(account, "setting")
    for verb, expected in (("Get", [200, 403]), ("Put", [403, 200])):
        rights = policy(allow(f"s3:{verb}BucketDeduplication", "arn:aws:s3:::setting"), allow("s3:ListAllMyBuckets"))
        user = create_user(account, verb, rights)
        wait("the user's key", user.s3.list_buckets)
        assert [
            setting(user, "GET", "setting").status,
            setting(user, "PUT", "setting", document("Enabled")).status,
        ] == expected
    assert is_enabled(account, "setting")
    account.s3.delete_bucket(Bucket="setting")
    wait("the bucket's name", lambda: account.s3.create_bucket(Bucket="setting"))
    assert not is_enabled(account, "setting")


def the_setting_affects_only_new_objects(account):
    s3, bodies = account.s3, dict.fromkeys("ab", data(6))
    for key, body in bodies.items():
        s3.put_object(Bucket="setting", Key=key, Body=body)
    enable(account, "setting")
    assert sizes(account, "setting") == (2 * MIB, 2 * MIB)
    for key in bodies:
        s3.copy_object(Bucket="setting", Key=key, CopySource=f"setting/{key}", StorageClass="STANDARD")
    _, once = sizes(account, "setting")
    assert MIB < once < 1.01 * MIB
    modes, source = encryptions(account, "setting"), {}
    for name in ("named", "customer-a", "s3"):
        s3.copy_object(Bucket="setting", Key="a", CopySource="setting/a", **modes[name], **source)
        source = customer_key(modes[name], "CopySource")
        assert read(s3, "setting", "a", **customer_key(modes[name])) == bodies["a"]
        assert sizes(account, "setting") == (2 * MIB, once if name == "s3" else once + MIB), name
    enable(account, "setting", "Disabled")
    s3.put_object(Bucket="setting", Key="a", Body=bodies["a"])
    assert sizes(account, "setting") == (2 * MIB, once + MIB)
    account.assert_holds("setting", bodies)


def responses(account, bucket):
    """Writes and reads objects of many shapes. Yields each response without its times and ids."""

    def call(method, key, expected=None, **more):
        response = method(Bucket=bucket, Key=key, **more)
        assert expected is None or response.pop("Body").read() == expected, (bucket, key, more)
        return {name: value for name, value in response.items() if name not in ("ResponseMetadata", "LastModified")}

    s3, base = account.s3, data(7, 5 * MIB)
    edited = b"front" + base[:MIB] + bytes(600_000) + base[2 * MIB : 3 * MIB]
    yield upload(s3, bucket, "parts", [base, edited])
    yield call(s3.get_object, "parts", edited, PartNumber=2, ChecksumMode="ENABLED")
    yield call(s3.get_object, "parts", base[-5:] + edited[:5], Range=f"bytes={5 * MIB - 5}-{5 * MIB + 4}")
    yield call(s3.get_object_attributes, "parts", ObjectAttributes=["ETag", "Checksum", "ObjectParts", "ObjectSize"])
    bodies = {"edited": edited, "batch": base[: 2 * MIB], "zeros": bytes(MIB), "repeats": data(8, 300_000) * 4}
    bodies |= {"inline": base[:16_384], "least": base[:16_385], "empty": b""}
    for (key, body), algorithm in zip(bodies.items(), itertools.cycle(["CRC32", "SHA1", "SHA256"])):
        yield call(s3.put_object, key, Body=body, ChecksumAlgorithm=algorithm, Metadata={"a": "b"}, Tagging="c=d")
        s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/{key}")
        yield call(s3.get_object, "copy", body, ChecksumMode="ENABLED")
        for start in range(1, len(body), 400_001):
            yield call(s3.get_object, key, body[start : start + 450_000], Range=f"bytes={start}-{start + 449_999}")
    for body in (b"", b"small", edited[:MIB]):
        form = s3.generate_presigned_post(Bucket=bucket, Key="form")
        assert (
            urllib3.PoolManager().request("POST", form["url"], fields=form["fields"] | {"file": ("form", body)}).status
            == 204
        )
        yield call(s3.get_object, "form", body)
        yield upload(s3, bucket, "part", [body])
        yield call(s3.get_object, "part", body)
    assert (
        error(s3.put_object, Bucket=bucket, Key="zeros", Body=base[:100_000], IfNoneMatch="*") == "PreconditionFailed"
    )
    for digest in ({"Content-MD5": "A" * 22 + "=="}, {"x-amz-checksum-crc32": "AAAAAA=="}):
        assert b"BadDigest" in request(account, "PUT", f"/{bucket}/zeros", base[:100_000], digest).body
    yield call(s3.get_object, "zeros", bodies["zeros"])


def events(account, bucket):
    """Sends a bucket's events to a queue. Returns a function that reads them all."""
    sqs = account.client("sqs")
    at = {"QueueUrl": sqs.create_queue(QueueName=bucket)["QueueUrl"]}
    arn = sqs.get_queue_attributes(**at, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    rules = {"QueueConfigurations": [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}]}
    account.s3.put_bucket_notification_configuration(
        Bucket=bucket, NotificationConfiguration=rules, SkipDestinationValidation=True
    )

    def receive():
        found = []
        while messages := sqs.receive_message(**at, MaxNumberOfMessages=10, VisibilityTimeout=3600).get("Messages"):
            found += [json.loads(message["Body"])["Records"][0] for message in messages]
        return sorted(
            (one["eventName"], *(one["s3"]["object"][name] for name in ("key", "size", "eTag"))) for one in found
        )

    return receive


def responses_and_events_are_the_same(account):
    account.bucket("plain")
    account.bucket("packed")
    enable(account, "packed")
    plain_events, packed_events = events(account, "plain"), events(account, "packed")
    for plain, packed in zip(responses(account, "plain"), responses(account, "packed"), strict=True):
        assert plain == packed, (plain, packed)
    sent = packed_events()
    assert sent == plain_events() and len({event[0] for event in sent}) == 4, sent
    logical, used = sizes(account, "packed")
    assert sizes(account, "plain") == (logical, logical) and used < 0.6 * logical, (logical, used)


def concurrent_uploads_succeed(account):
    bodies, before = dict.fromkeys("ab", data(9, 3 * MIB)), stored(account)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda key: account.s3.put_object(Bucket="packed", Key=key, Body=bodies[key]), bodies))
    used = stored(account)
    account.s3.put_object(Bucket="packed", Key="c", Body=bodies["a"])
    assert stored(account) == used
    for key in "abc":
        assert read(account.s3, "packed", key) == bodies["a"]
        account.s3.delete_object(Bucket="packed", Key=key)
    assert stored(account) == before


def versions_expire_unless_locked(account):
    s3, at, base = account.s3, {"Bucket": "locked", "Key": "k"}, data(10)
    account.bucket("locked", lock=True)
    enable(account, "locked")
    bodies = [base, b"front" + base, base + b"end"]
    first, locked, last = (
        s3.put_object(**at, Body=body, **lock)["VersionId"]
        for body, lock in zip(bodies, ({}, compliance(), {}), strict=True)
    )
    assert sizes(account, "locked")[1] < 1.6 * MIB
    assert error(s3.delete_object, **at, VersionId=locked) == "AccessDenied"
    rule = {
        "Status": "Enabled",
        "Filter": {"ObjectSizeGreaterThan": MIB - 1},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 1},
    }
    s3.put_bucket_lifecycle_configuration(Bucket="locked", LifecycleConfiguration={"Rules": [rule]})
    s3.delete_object(**at)
    # A running node notices the shorter days only after a minute.
    cell = account.cell()
    for verb in ("kill", "start"):
        account.fleet.nodes(verb, cell)
    wait(
        "the expiry", lambda: all(error(s3.head_object, **at, VersionId=version) == "404" for version in (first, last))
    )
    assert read(s3, "locked", "k", VersionId=locked) == bodies[1]


def quotas_count_logical_bytes(account):
    s3, before = account.s3, account.fleet.json("usage", account.id)["accounts"][0]["current"]
    account.fleet.run("account", "quota", account.id, "--bytes", before["logical_bytes"] + MIB)
    # Another bucket has these bytes.
    s3.put_object(Bucket="packed", Key="fits", Body=data(6))
    assert error(s3.put_object, Bucket="packed", Key="over", Body=data(6)) == "QuotaExceeded"
    assert error(s3.copy_object, Bucket="packed", Key="over", CopySource="packed/fits") == "QuotaExceeded"
    assert stored(account) == before["stored_bytes"]
    account.fleet.run("account", "quota", account.id, "--bytes", "none")


@steady
def test_a_deduplicating_bucket_behaves_like_any_other(fleet):
    fleet.run("setting", "set", "cell.lifecycle-day-seconds", 1, "--expected-version", 0, "--bake-seconds", 0)
    account = fleet.account("tenant")
    for check in (
        the_setting_is_checked,
        the_setting_affects_only_new_objects,
        responses_and_events_are_the_same,
        concurrent_uploads_succeed,
        quotas_count_logical_bytes,
        versions_expire_unless_locked,
    ):
        check(account)


@steady
def test_the_deduplication_setting_stays_with_its_bucket(fleet):
    account, buckets = fleet.account("tenant"), ("first", "second")

    def enable_only(chosen):
        for bucket in buckets:
            enable(account, bucket, "Enabled" if bucket == chosen else "Disabled")

    def enabled():
        wait("the buckets", lambda: all(account.s3.head_bucket(Bucket=bucket) for bucket in buckets))
        return [bucket for bucket in buckets if is_enabled(account, bucket)]

    for bucket in buckets:
        account.bucket(bucket)
    enable_only("first")
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"])
    before = moment()
    enable_only("second")
    fleet.run("account", "move", account.id, "--to", account.other_cell())
    assert enabled() == ["second"]
    fleet.run("account", "rewind", account.id, "--at", before, "--yes")
    assert enabled() == ["first"]

    fleet.backup_target()
    fleet.run("backup", "start", account.id)
    fleet.purge(account)
    wait("the restore", lambda: fleet.run("backup", "restore", account.id))
    assert enabled() == ["first"]

    fleet.standby(account)
    enable_only("second")
    fleet.run("account", "failover", account.id, "--yes")
    assert (account.cell(), enabled()) == ("c3", ["second"])
