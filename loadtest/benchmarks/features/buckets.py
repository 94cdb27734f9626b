"""Measures deduplicating buckets and copies with ordinary S3 requests."""

import contextlib
import http.client
import os
import shutil
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import inputs
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from measure import MIB, alternately, compare, environment, run, seconds, server_memory
from support import dedup
from support.fleet import DEADLINE_SECONDS, NEAR, Fleet

PART_MIB = 64
# The third copies of one measurement are written before the next begins.
PAUSE_SECONDS = 0.3


def tenant(fleet, name):
    """A new account with a deduplicating bucket of the same name."""
    account = fleet.account(name)
    account.bucket(name)
    dedup.enable(account, name)
    return account


@contextlib.contextmanager
def request(account, method, path, blocks=()):
    """Sends a presigned request without retries. The CPU time of boto3 would hide differences between the buckets."""
    endpoint = account.s3.meta.endpoint_url
    signed = AWSRequest(method, f"{endpoint}/{path}")
    S3SigV4QueryAuth(Credentials(account.key["access_key_id"], account.key["secret_access_key"]), "s3", NEAR).add_auth(signed)
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", account.fleet.port, timeout=DEADLINE_SECONDS)) as connection:
        connection.request(method, signed.url.removeprefix(endpoint), blocks, {"Content-Length": sum(map(len, blocks))})
        response = connection.getresponse()
        assert response.status == 200, f"{method} {path}: {response.status} {response.read()}"
        yield response


def put(account, path, *blocks):
    with request(account, "PUT", path, blocks) as response:
        return response.headers["ETag"]


def get(account, path, *blocks):
    """Reads an object, and compares it with the concatenated blocks."""
    with request(account, "GET", path) as response:
        for block in blocks:
            for at in range(0, len(block), MIB):
                wanted = min(MIB, len(block) - at)
                data = response.read(wanted)
                assert len(data) == wanted and block.startswith(data, at), f"{path} has wrong bytes"
        assert not response.read(1), f"{path} is too long"


def rate(options, transfer, account, objects):
    """Transfers pairs of a path and a body. Returns MiB per second."""
    time.sleep(PAUSE_SECONDS)
    with ThreadPoolExecutor(options.clients) as pool:
        took = seconds(lambda: list(pool.map(lambda pair: transfer(account, *pair), objects)))
    return sum(len(body) for _, body in objects) / MIB / took


def in_parts(account, bucket, key, count, write):
    """Creates a multipart object, four parts at a time. `write(upload_id, number)` returns the ETag of a part."""
    upload = account.s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"]
    with ThreadPoolExecutor(4) as pool:
        parts = list(pool.map(lambda number: {"PartNumber": number, "ETag": write(upload, number)}, range(1, count + 1)))
    account.s3.complete_multipart_upload(Bucket=bucket, Key=key, UploadId=upload, MultipartUpload={"Parts": parts})


def sizes(fleet, _options):
    print((inputs.trees() / "description").read_text())
    for name, place in [("image", inputs.images()), ("dump", inputs.dumps()), ("tar", inputs.tars())]:
        for naming, keys in [("same-key", "aa"), ("new-key", "ab")]:
            bucket, stored = f"{name}-{naming}", []
            account = tenant(fleet, bucket)
            account.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
            for file, key in zip([place / "1", place / "2"], keys, strict=True):
                run("aws", "--endpoint-url", account.s3.meta.endpoint_url, "s3", "cp", file, f"s3://{bucket}/{key}", env=environment(account))
                get(account, f"{bucket}/{key}", file.read_bytes())
                stored.append(dedup.sizes(account, bucket)[1])
            added, size = stored[1] - stored[0], file.stat().st_size
            print(f"{bucket}: the second version adds {added / size:.1%} of its {size / MIB:.1f} MiB, and {added / stored[0]:.1%} to the stored bytes")


def puts(fleet, options):
    account = tenant(fleet, "shared")
    account.bucket("ordinary")
    rates = {"shared/unique": [], "ordinary/unique": [], "shared/known": []}

    def bodies():
        return [os.urandom(options.object_mib * MIB) for _ in range(2 * options.clients)]

    known = bodies()
    rate(options, put, account, [(f"shared/first-{n}", body) for n, body in enumerate(known)])
    for number in range(options.rounds or 8):
        unique = bodies()
        for side in alternately(rates, number):
            objects = [(f"{side}-{number}-{n}", body) for n, body in enumerate(known if side == "shared/known" else unique)]
            rates[side].append(rate(options, put, account, objects))
            get(account, *objects[0])
    for data in ("unique", "known"):
        compare(f"PUT of {data} data against an ordinary bucket, MiB/s", rates[f"shared/{data}"], rates["ordinary/unique"])


def gets(fleet, options):
    account = tenant(fleet, "shared")
    account.s3.put_bucket_versioning(Bucket="shared", VersioningConfiguration={"Status": "Enabled"})
    account.bucket("ordinary", versions=True)
    for version in range(1, options.versions + 1):
        body = inputs.dump(version)
        put(account, "shared/dump", body)
    put(account, "ordinary/dump", body)
    logical, stored = dedup.sizes(account, "shared")
    print(f"{options.versions} versions store {stored / logical:.1%} of their {logical / MIB:,.0f} MiB")
    rates = {"shared": [], "ordinary": []}
    for number in range(1 + (options.rounds or 8)):
        for bucket in alternately(rates, number):
            rates[bucket].append(rate(options, get, account, [(f"{bucket}/dump", body)] * 2 * options.clients))
    # The first round fills the page cache.
    compare(f"GET of version {options.versions} against an ordinary bucket, MiB/s", rates["shared"][1:], rates["ordinary"][1:])


def ordinary(fleet, options):
    previous = Fleet(options.previous)
    fleet.others.append(previous)
    previous.up(options.blueprint)
    sides = ["--a", fleet.data, "--a-name", "current", "--b", previous.data, "--b-name", "previous"]
    cases = ["--operations", "put,get", "--sizes", "4KiB,1MiB", "--clients", 4 * options.clients]
    windows = ["--seconds", 1, "--pause-ms", 100, "--rounds", ((options.rounds or 6) + 1) // 2]
    print(run(f"{fleet.programs}/bulkhead-loadtest", "compare", *sides, *cases, *windows))


def copies(fleet, options):
    assert shutil.disk_usage(fleet.dir).free > 4 * options.copy_mib * MIB, "the disk has no room for three copies of the object; lower --copy-mib"
    account, block = fleet.account("copies"), os.urandom(PART_MIB * MIB)
    blocks = [block] * (options.copy_mib // PART_MIB)
    account.bucket("copies")
    put(account, "copies/source", *blocks)
    time.sleep(PAUSE_SECONDS)
    copy = {"Bucket": "copies", "CopySource": "copies/source"}
    took = [1000 * seconds(account.s3.copy_object, Key=f"copy-{n}", **copy) for n in range(options.rounds or 7)]
    print(f"CopyObject of {len(blocks) * PART_MIB:,} MiB: median {statistics.median(took):.1f} ms, slowest {max(took):.1f} ms")

    def part(upload, number):
        span = f"bytes={(number - 1) * len(block)}-{number * len(block) - 1}"
        return account.s3.upload_part_copy(Key="parts", UploadId=upload, PartNumber=number, CopySourceRange=span, **copy)["CopyPartResult"]["ETag"]

    print(f"The same with UploadPartCopy: {seconds(in_parts, account, 'copies', 'parts', len(blocks), part):.1f} s")
    logical, stored = dedup.sizes(account, "copies")
    print(f"The bucket stores {stored / MIB:,.0f} of its {logical / MIB:,.0f} MiB")
    get(account, "copies/copy-0", *blocks)


def large_object(fleet, options):
    account, repeated = tenant(fleet, "large"), os.urandom((PART_MIB - 1) * MIB)
    print(f"Idle: {server_memory(fleet)}")
    for mib in (options.large_mib // 10, options.large_mib):
        parts = [(os.urandom(MIB), repeated) for _ in range(max(1, mib // PART_MIB))]

        def part(upload, number, parts=parts):
            return put(account, f"large/object?partNumber={number}&uploadId={upload}", *parts[number - 1])

        up = seconds(in_parts, account, "large", "object", len(parts), part)
        down = seconds(get, account, "large/object", *(block for blocks in parts for block in blocks))
        stored = dedup.sizes(account, "large")[1]
        print(f"{len(parts) * PART_MIB:,} MiB, stored in {stored / MIB:,.0f}: upload {up:.0f} s, download {down:.0f} s; {server_memory(fleet)}")
