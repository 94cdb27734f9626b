"""A cell endpoint enforces the same rules as a router, whether it serves a request itself or relays it."""

import itertools
import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from support.cell_endpoints import Node, exchange
from support.errors import DENIED, OK, outcome
from support.fleet import dev_options, read, wait
from support.policies import allow, deny_if, policy
from support.sessions import keys_of, tenants
from support.tools import REPOSITORY

OFFICE, STRANGER, PROXY = "127.0.0.7", "127.0.0.8", "127.0.0.9"
FORWARDED = {"X-Forwarded-For": OFFICE, "X-Forwarded-Proto": "https"}
HEADER_NAMES = REPOSITORY / "crates/model/src/headers.rs"


def forged(account):
    """Every internal header, with values that would change the result if a node believed them."""
    values = {"account": account.id, "signer": account.id, "client": OFFICE, "tls": "1.3", "epoch": "99"}
    values |= {"deadline-ms": "0", "website": "near", "copy": "source"}
    names = re.findall(r'"x-bulkhead-([a-z-]+)"', HEADER_NAMES.read_text())
    assert set(names) > set(values)
    others = {"x-request-id": "7" * 32, "X-Forwarded-Host": "far.localhost", "Forwarded": f"for={OFFICE};proto=https"}
    return {f"x-bulkhead-{name}": values.get(name, "1") for name in names} | FORWARDED | others


def forged_headers(node, owner, bucket, other):
    path = f"/{bucket}/private"
    # A cell executes a write only once for each request ID.
    puts = [node.send(owner, "PUT", path, forged(other), b"secret") for _ in range(2)]
    assert [put.status for put in puts] == [200, 200], puts[0].body
    assert len({put.getheader("x-amz-version-id") for put in puts}) == 2
    for name, value in forged(other).items():
        response = node.send(owner, "GET", path, {name: value})
        assert (response.status, response.body) == (200, b"secret"), name
        assert not re.search("x-bulkhead-|7{32}", str(response.headers), re.IGNORECASE), response.headers
    for sender in (other, None):
        assert node.send(sender, "GET", path, forged(owner)).status == 403


def conditions(node, owner, bucket):
    rules = {"office": {"NotIpAddress": {"aws:SourceIp": OFFICE}}, "secure": {"Bool": {"aws:SecureTransport": "false"}}}
    statements = []
    for key, condition in rules.items():
        owner.s3.put_object(Bucket=bucket, Key=key)
        statements.append(deny_if("s3:GetObject", condition, f"arn:aws:s3:::{bucket}/{key}", Principal="*"))
    owner.s3.put_bucket_policy(Bucket=bucket, Policy=policy(*statements))

    def statuses(headers, **how):
        return [node.send(owner, "GET", f"/{bucket}/{key}", headers, **how).status for key in rules]

    for source, tls, headers in itertools.product((OFFICE, STRANGER), (False, True), ({}, forged(owner))):
        expected = [200 if source == OFFICE else 403, 200 if tls else 403]
        assert statuses(headers, source=source, tls=tls) == expected, (bucket, source, tls, headers)
    assert statuses(FORWARDED, source=PROXY) == [200, 200]
    assert statuses({"X-Forwarded-For": f"{OFFICE}, {STRANGER}"}, source=PROXY) == [403, 403]


def across_cells(node, owner, bucket, guest, guest_bucket):
    """A guest from another cell reads and copies an object over TLS."""
    s3, body = node.client(keys_of(guest), tls=True), os.urandom(300_000)
    node.client(keys_of(owner), tls=True).put_object(Bucket=bucket, Key="shared", Body=body)
    copy = {"Bucket": guest_bucket, "Key": "copy", "CopySource": f"{bucket}/shared"}
    assert read(s3, bucket, "shared") == outcome(s3.copy_object, **copy) == DENIED
    grant = allow(["s3:GetObject", "s3:GetObjectTagging"], f"arn:aws:s3:::{bucket}/shared", Principal={"AWS": guest.id})
    owner.s3.put_bucket_policy(Bucket=bucket, Policy=policy(grant))
    s3.copy_object(**copy)
    assert read(s3, bucket, "shared") == read(s3, guest_bucket, "copy") == body
    impostor = node.client(keys_of(guest) | {"SecretAccessKey": "wrong"})
    assert read(impostor, bucket, "shared") == "SignatureDoesNotMatch"


def rate_limit(node, owner, bucket):
    node.fleet.run("account", "limits", owner.id, "--write-requests", 1)

    def is_refused(_):
        response = node.send(owner, "PUT", f"/{bucket}/limited", forged(owner))
        return response.status == 503 and b"account_limit" in response.body and response.getheader("Retry-After")

    with ThreadPoolExecutor(8) as pool:
        wait("the limit to apply", lambda: any(pool.map(is_refused, range(8))))


def connection_limit(node, owner, limit):
    source = "127.0.0.10"
    with ExitStack() as stack:
        connections = [stack.enter_context(node.connect(address)) for address in [STRANGER] + [source] * (limit + 1)]
        for connection in connections:
            assert exchange(connection, owner, "GET", "/").status == 200

        # The connection over the limit has replaced the oldest one from its address, and no other.
        with pytest.raises(ConnectionError):
            exchange(connections.pop(1), owner, "GET", "/")
        for connection in connections:
            assert exchange(connection, owner, "GET", "/").status == 200


@dev_options("--tls")
def test_an_endpoint_ignores_forged_headers_and_enforces_policies_and_limits(fleet):
    near, far = tenants(fleet)
    node = Node(fleet, near.cell(), 1)
    node.restart(f'connections_per_source_max = 32\ntrusted_proxies.x_forwarded_for = ["{PROXY}"]')
    node.wait_until_serving(near, far)
    before = node.relayed()
    conditions(node, near, "near")
    # The node may count the last relay of `wait_until_serving` after its client has the response.
    assert node.relayed() <= before + 1
    conditions(node, far, "far")
    assert node.relayed() > before + 1
    for owner, bucket, other, other_bucket in ((near, "near", far, "far"), (far, "far", near, "near")):
        forged_headers(node, owner, bucket, other)
        across_cells(node, owner, bucket, other, other_bucket)

    s3 = node.client(keys_of(near))
    assert read(s3, "missing", "key") == "NoSuchBucket"
    assert read(node.client(keys_of(near) | {"AccessKeyId": "A" * 20}), "near", "key") == "InvalidAccessKeyId"
    assert [outcome(s3.create_bucket, Bucket=name) for name in ("far", "new")] == ["BucketAlreadyExists", OK]
    for path in ("/_bulkhead/endpoint", "/metrics", f"/tallies/{node.cell}", "/relay/near/private"):
        assert node.send(None, "GET", path).status in (400, 403, 404), path
    connection_limit(node, near, 32)
    rate_limit(node, near, "near")
    rate_limit(node, far, "far")
