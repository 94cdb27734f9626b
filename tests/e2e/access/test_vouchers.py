"""Requests for a bucket in another cell than the signer's: what the machines on their way can and cannot do."""

import base64
import hmac
import http.client
import json
import os
from contextlib import closing
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from support.errors import error
from support.fleet import DEADLINE_SECONDS, read, wait
from support.identities import accounts_in_two_cells
from support.minio_client import Mc
from support.policies import allow, policy
from support.processes import http_request, processes, wait_until_ready
from support.sessions import tenants
from support.signed_chunks import ChunkedUpload


def shared_bucket(fleet):
    """Returns an owner, a guest in another cell, and a bucket that the guest may use."""
    owner, guest = accounts_in_two_cells(fleet)
    bucket = f"shared-{owner.id}"
    owner.bucket(bucket)
    statement = allow("s3:*", [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"], Principal={"AWS": guest.id})
    owner.s3.put_bucket_policy(Bucket=bucket, Policy=policy(statement))
    wait("the bucket's route", lambda: guest.s3.head_bucket(Bucket=bucket))
    return owner, guest, bucket


def send(fleet, upload, body):
    # Without a length, an iterator makes the client use chunked transfer encoding.
    body = body if "content-length" in upload.headers else iter([body])
    return http_request(fleet.s3_address, "PUT", upload.path, headers=upload.headers, body=body)


def altered(body):
    """Changes the first byte of the payload."""
    position = body.index(b"\r\n") + 2
    return body[:position] + bytes([body[position] ^ 1]) + body[position + 1 :]


class RouterStandIn:
    """Makes the calls of a router to the nodes of two cells."""

    def __init__(self, fleet, owner, guest):
        self.owner = owner
        self.guest = guest
        self.bucket_node = processes(fleet, cell=owner.cell())[0]
        self.signer_node = processes(fleet, cell=guest.cell())[0]

    def routing_headers(self, account):
        return {"x-bulkhead-account": account.id, "x-bulkhead-signer": self.guest.id, "x-bulkhead-epoch": "1"}

    def ask_signer_cell(self, upload, body=None, includes_head=True):
        """Requests a voucher, or the proof for `body`."""
        head = "\n".join(["PUT", upload.path, *(f"{name}:{value}" for name, value in upload.headers.items())]).encode()
        headers = self.routing_headers(self.guest) | {"x-bulkhead-vouch": upload.credential}
        if includes_head:
            headers["x-bulkhead-vouch-head-bytes"] = str(len(head))

        with closing(http.client.HTTPConnection(self.signer_node.addresses["s3"], timeout=DEADLINE_SECONDS)) as connection:
            connection.request("PUT" if body else "POST", "/", head + (body or b""), headers)
            response = connection.getresponse()
            return response.status, response.read()

    def forward(self, upload, voucher, body, path=None):
        headers = upload.headers | self.routing_headers(self.owner) | {"x-bulkhead-voucher": voucher}
        headers["content-length"] = str(len(body))
        return self.bucket_node.request("s3", "PUT", path or upload.path, headers=headers, body=body)[0]


@pytest.mark.shared
@pytest.mark.any_endpoint
def test_guest_uploads_signed_chunks_and_altered_chunks_are_rejected(fleet):
    owner, guest, bucket = shared_bucket(fleet)

    for size in (0, 100, 3 << 20):
        for options in ({}, {"trailer": True}, {"content_length": False}):
            data = os.urandom(size)
            upload = ChunkedUpload(guest, f"/{bucket}/key", data, **options)
            assert send(fleet, upload, upload.body) == (200, ""), (size, options)
            assert read(owner.s3, bucket, "key") == data

    for size in (100, 200_000):
        upload = ChunkedUpload(guest, f"/{bucket}/altered", os.urandom(size))
        status, text = send(fleet, upload, altered(upload.body))
        assert status == 403 and "SignatureDoesNotMatch" in text, text
    assert error(owner.s3.head_object, Bucket=bucket, Key="altered") == "404"

    # The response of the bucket's cell must reach the client, although the signer's cell never sees the whole body.
    owner.bucket(f"private-{owner.id}")
    wait("the bucket's route", lambda: error(guest.s3.head_bucket, Bucket=f"private-{owner.id}") == "403")
    upload = ChunkedUpload(guest, f"/private-{owner.id}/key", os.urandom(200_000))
    status, text = send(fleet, upload, upload.body)
    assert status == 403 and "AccessDenied" in text, text


@pytest.mark.shared
def test_mc_uploads_to_a_bucket_in_another_cell(fleet):
    owner, guest, bucket = shared_bucket(fleet)
    mc = Mc(guest)
    bodies = {"small": os.urandom(1000), "multipart": os.urandom(20 << 20)}

    for name, body in bodies.items():
        (mc.home / name).write_bytes(body)
        mc.run("cp", name, f"s3/{bucket}/{name}")

    owner.assert_holds(bucket, bodies)


@pytest.mark.shared
def test_voucher_and_proof_are_valid_only_for_the_request_that_the_client_signed(fleet):
    owner, guest, bucket = shared_bucket(fleet)
    router = RouterStandIn(fleet, owner, guest)
    upload = ChunkedUpload(guest, f"/{bucket}/key", b"signed by the guest")
    status, voucher = router.ask_signer_cell(upload)
    assert status == 200
    status, proof = router.ask_signer_cell(upload, upload.body)
    assert status == 200

    contents = base64.b64decode(voucher.removeprefix(b"signed.") + b"==")
    assert guest.id.encode() in contents and upload.key not in contents

    assert router.forward(upload, voucher, upload.body + proof, path=f"/{bucket}/another") == 403
    assert router.forward(upload, voucher, altered(upload.body) + proof) == 403
    assert router.forward(upload, voucher, upload.body + bytes(len(proof))) == 403
    assert router.ask_signer_cell(upload, altered(upload.body))[0] == 403
    assert owner.s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0

    assert router.forward(upload, voucher, upload.body + proof) == 200
    assert read(owner.s3, bucket, "key") == b"signed by the guest"


@pytest.mark.shared
def test_machine_token_neither_obtains_nor_forges_a_voucher(fleet):
    owner, guest, bucket = shared_bucket(fleet)
    router = RouterStandIn(fleet, owner, guest)
    guest.key = guest.key | {"secret_access_key": "unknown"}
    upload = ChunkedUpload(guest, f"/{bucket}/key", b"not signed by the guest")

    assert router.ask_signer_cell(upload)[0] == 403
    assert router.ask_signer_cell(upload, includes_head=False)[0] == 403

    # This is the format that releases before 0.1.0 accepted, with the signing key of the made-up secret and an expiry in the far future.
    def text(value):
        return bytes([len(value)]) + value.encode()

    scope = b"".join(map(text, upload.credential.split("/")[:4]))
    contents = b"\x01" + scope + upload.key + b"\xff" * 6 + b"\x01" + b"\x00" + text(guest.id) + b"\x00\x00"
    token = Path(router.signer_node.config()["control_plane_token_file"]).read_bytes().strip()
    nonce = os.urandom(12)
    encrypted = nonce + AESGCM(hmac.digest(token, b"vouchers", "sha256")).encrypt(nonce, contents, b"voucher")

    assert router.forward(upload, base64.b64encode(encrypted).rstrip(b"="), upload.body) == 403
    assert owner.s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


def test_cell_cannot_vouch_for_an_account_that_has_left_it(fleet):
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev")
    guest, owner = tenants(fleet)
    owner.s3.put_bucket_policy(Bucket="far", Policy=policy(allow("s3:*", "arn:aws:s3:::far/*", Principal={"AWS": guest.id})))
    router = RouterStandIn(fleet, owner, guest)
    upload = ChunkedUpload(guest, "/far/key", b"vouched for by the former cell")
    voucher = wait("a signed voucher", lambda: (text := router.ask_signer_cell(upload)[1]).startswith(b"signed.") and text)
    body = upload.body + router.ask_signer_cell(upload, upload.body)[1]

    [third_cell] = {"c1", "c2", "c3"} - {owner.cell(), guest.cell()}
    fleet.run("account", "move", guest.id, "--to", third_cell)

    wait("the former cell to be refused", lambda: router.forward(upload, voucher, body) == 503)
    guest.s3.put_object(Bucket="far", Key="key", Body=b"from the new cell")
    assert router.forward(upload, voucher, body) == 503
    assert read(owner.s3, "far", "key") == b"from the new cell"


def test_guest_needs_no_control_plane_and_keeps_its_access_after_a_move(fleet):
    guest, owner = tenants(fleet)
    owner.s3.put_bucket_policy(Bucket="far", Policy=policy(allow("s3:*", "arn:aws:s3:::far/*", Principal={"AWS": guest.id})))
    nodes = processes(fleet, role="cell")

    def has_delegation(node):
        file = Path(node.config()["data"], "delegations.json")
        return file.exists() and {owner.id, guest.id} & json.loads(file.read_text())["delegations"].keys()

    wait("the saved delegations", lambda: all(map(has_delegation, nodes)))
    wait("the bucket's route", lambda: error(guest.s3.head_bucket, Bucket="far") == "403")
    fleet.control_plane("stop")
    for node in nodes:
        fleet.run("node", "kill", node.name)
        fleet.run("node", "start", "--wait=0", node.name)
        wait_until_ready(nodes)

    wait("a write without the control plane", lambda: guest.s3.put_object(Bucket="far", Key="key", Body=b"first"))

    fleet.control_plane("start")
    wait_until_ready(processes(fleet))
    guest_cell = guest.cell()
    fleet.run("account", "move", guest.id, "--to", owner.cell())
    fleet.run("account", "move", owner.id, "--to", guest_cell)
    assert read(guest.s3, "far", "key") == b"first"
