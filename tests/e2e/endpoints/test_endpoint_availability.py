"""Clients of a cell endpoint are unaffected by moves, and by outages of the routers and the control plane."""

import os
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.cell_endpoints import Node
from support.errors import DENIED, outcome
from support.fleet import read, wait
from support.policies import allow, policy
from support.sessions import assume, keys_of, role, tenants


def overwrite(clients, key, size, versions, done):
    """The clients take turns to write a key. Both must then read the new value."""
    while not done.wait(0.02):
        body = os.urandom(size)
        versions.append(clients[len(versions) % 2].put_object(Bucket="near", Key=key, Body=body)["VersionId"])
        for s3 in clients:
            assert s3.get_object(Bucket="near", Key=key)["Body"].read() == body, f"{key} is stale"


# In CI, the fleet simulation uses the old cell's endpoint during a move.
@pytest.mark.release
def test_a_client_of_the_old_cell_sees_no_error_or_stale_data_during_a_move(fleet):
    near = fleet.account("near")
    near.bucket("near", versions=True)
    old, new = Node(fleet, near.cell(), 1), Node(fleet, near.other_cell(), 1)
    clients = [node.client(keys_of(near)) for node in (old, new)]
    upload = {"Bucket": "near", "Key": "parts"}
    upload["UploadId"] = clients[0].create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": clients[0].upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]}
    # Small bodies are buffered, and large ones are streamed.
    sizes, written, done = {"small": 100, "large": 100_000}, {"small": [], "large": []}, threading.Event()

    def more_writes():
        goals = {key: len(versions) + 4 for key, versions in written.items()}

        def are_reached():
            return all(len(written[key]) >= goal for key, goal in goals.items())

        wait("more writes", lambda: are_reached() or any(writer.done() and writer.result() for writer in writers))

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(overwrite, clients, key, size, written[key], done) for key, size in sizes.items()]
        try:
            more_writes()
            fleet.run("account", "move", near.id, "--to", new.cell)
            more_writes()
            clients[0].complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
            fleet.run("account", "move", near.id, "--to", old.cell)
            more_writes()
        finally:
            done.set()
    for writer in writers:
        writer.result()
    for key, versions in written.items():
        pages = clients[1].get_paginator("list_object_versions").paginate(Bucket="near", Prefix=key)
        assert list(pages.search("Versions[].VersionId")) == versions[::-1], "a write was lost or executed twice"

    # Without a router, the account's cell serves it again, and the other cell never serves its kept copy.
    fleet.run("node", "stop", "router-1")
    wait("the account's cell", lambda: read(clients[0], "near", "parts") == b"part")
    assert new.send(near, "GET", "/near/parts").status == 503


def use_every_service(node, account, identities, arn):
    root, body = keys_of(account), os.urandom(100_000)
    for keys in (root, *identities, assume(node.client(identities[0], "sts"), arn)):
        s3, key = node.client(keys), keys["AccessKeyId"]
        s3.put_object(Bucket="near", Key=key, Body=body)
        with urllib.request.urlopen(s3.generate_presigned_url("get_object", {"Bucket": "near", "Key": key})) as link:
            assert link.read() == body
        assert s3.list_objects_v2(Bucket="near", Prefix=key)["KeyCount"] == 1
        assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["near"]

    upload = {"Bucket": "near", "Key": "parts"}
    encryption_key = node.client(root, "kms").create_key()["KeyMetadata"]["Arn"]
    created = s3.create_multipart_upload(**upload, ServerSideEncryption="aws:kms", SSEKMSKeyId=encryption_key)
    upload["UploadId"] = created["UploadId"]
    first = s3.upload_part(**upload, PartNumber=1, Body=bytes(5 << 20))
    second = s3.upload_part_copy(**upload, PartNumber=2, CopySource=f"near/{key}")["CopyPartResult"]
    parts = [{"PartNumber": number, "ETag": part["ETag"]} for number, part in enumerate((first, second), 1)]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert read(s3, "near", "parts") == bytes(5 << 20) + body
    s3.delete_object(Bucket="near", Key="parts")
    assert read(s3, "near", "parts") == "NoSuchKey"

    sqs = node.client(root, "sqs")
    url = sqs.create_queue(QueueName="work")["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody=key)
    [message] = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]
    assert message["Body"] == key
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])

    iam = node.client(root, "iam")
    iam.create_user(UserName=key)
    unprivileged = iam.create_access_key(UserName=key)["AccessKey"]
    assert outcome(node.client(unprivileged).list_buckets) == DENIED


def test_an_endpoint_serves_its_accounts_without_routers_and_control_plane(fleet):
    near, far = tenants(fleet)
    near.iam.create_user(UserName="app")
    near.iam.put_user_policy(UserName="app", PolicyName="all", PolicyDocument=policy(allow()))
    user, arn = near.iam.create_access_key(UserName="app")["AccessKey"], role(near)
    identities = [user, assume(near.sts, arn)]
    running, restarted = (Node(fleet, near.cell(), number) for number in (1, 2))
    restarted.wait_until_serving(far)
    table = Path(fleet.data, "router-1", "routing.table")
    far_key = keys_of(far)["AccessKeyId"].encode()
    wait("the router to save its table", lambda: table.exists() and far_key in table.read_bytes())
    fleet.run("node", "kill", "router-1")
    fleet.control_plane("kill")
    use_every_service(running, near, identities, arn)

    fleet.run("node", "kill", restarted.name)
    fleet.run("node", "start", restarted.name)
    restarted.wait_until_serving(near)
    use_every_service(restarted, near, identities, arn)
    # The node cannot know whether these buckets and keys exist.
    for account, path in ((far, "/"), (far, "/far/k"), (far, "/near/k"), (near, "/far/k"), (near, "/missing/k")):
        response = restarted.send(account, "GET", path)
        assert response.status == 503, (path, response.body)

    # The node has saved the router's address, so relays resume without the control plane.
    fleet.run("node", "start", "router-1")
    restarted.wait_until_serving(far)
