"""Nodes use read leases only if asked to, and then return no overwritten object even if they are paused and resumed."""

import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from threading import Event
from urllib.parse import urlsplit

from botocore.config import Config
from support.fleet import DEADLINE_SECONDS, new_client, one_cell, wait
from support.signals import metrics

NODES = ["c1-1", "c1-2", "c1-3"]


def leased_reads(fleet, node):
    found = re.search(r"^bulkhead_replica_reads_leased_total\S* (\d+)", metrics(fleet, node), re.MULTILINE)
    return int(found[1]) if found else 0


class Node:
    def __init__(self, fleet, account, name):
        row = next(row for row in fleet.json("node", "list") if row["name"] == name)
        self.name, self.pid, self.address = name, row["pid"], row["addresses"]["endpoint"]
        self.s3 = new_client(
            "s3",
            endpoint_url=f"http://{self.address}",
            config=Config(signature_version="s3v4", s3={"addressing_style": "path"}),
            aws_access_key_id=account.key["access_key_id"],
            aws_secret_access_key=account.key["secret_access_key"],
        )
        url = urlsplit(self.s3.generate_presigned_url("get_object", {"Bucket": "data", "Key": "counter"}))
        self.path = f"{url.path}?{url.query}"

    def connect(self):
        return closing(HTTPConnection(self.address, timeout=DEADLINE_SECONDS))


def assert_not_outdated(connection, acknowledged):
    response = connection.getresponse()
    body = response.read()
    assert response.status in (200, 503), body
    assert response.status == 503 or int(body) >= acknowledged


@one_cell
def test_leases_are_off_by_default_also_without_the_control_plane(fleet, account):
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="counter", Body=b"0")
    node = Node(fleet, account, NODES[0])

    def read_repeatedly(_):
        with node.connect() as connection:
            for _ in range(200):
                connection.request("GET", node.path)
                assert_not_outdated(connection, 0)

    def assert_no_leased_reads():
        wait("the node", lambda: node.s3.head_object(Bucket="data", Key="counter"))
        with ThreadPoolExecutor() as pool:
            list(pool.map(read_repeatedly, range(4)))
        assert leased_reads(fleet, node.name) == 0

    assert_no_leased_reads()
    fleet.control_plane("kill")
    fleet.run("node", "kill", node.name)
    fleet.run("node", "start", node.name)
    assert_no_leased_reads()


@one_cell
def test_paused_node_returns_no_overwritten_object(fleet, account):
    fleet.run("setting", "set", "cell.read-leases", "true", "--bake-seconds", 0)
    account.bucket("data")
    account.s3.put_object(Bucket="data", Key="counter", Body=b"0")
    nodes, stop, acknowledged = [Node(fleet, account, name) for name in NODES], Event(), 0

    def read_until_stopped(node):
        while not stop.is_set():
            with node.connect() as connection:
                for _ in range(20):
                    before_request = acknowledged
                    connection.request("GET", node.path)
                    assert_not_outdated(connection, before_request)

    for paused, writer in zip(nodes, nodes[1:] + nodes[:1], strict=True):
        stop.clear()
        with ThreadPoolExecutor() as pool, paused.connect() as connection:
            readers = [pool.submit(read_until_stopped, paused) for _ in range(4)]
            try:
                count = leased_reads(fleet, paused.name)
                wait("a leased read", lambda name=paused.name, count=count: leased_reads(fleet, name) > count)
                os.kill(paused.pid, signal.SIGSTOP)
                body = str(acknowledged + 1).encode()
                wait("the write", lambda s3=writer.s3, body=body: s3.put_object(Bucket="data", Key="counter", Body=body))
                acknowledged += 1
                connection.request("GET", paused.path)
            finally:
                os.kill(paused.pid, signal.SIGCONT)
                stop.set()

            assert_not_outdated(connection, acknowledged)
            for reader in readers:
                reader.result()
