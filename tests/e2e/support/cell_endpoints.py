"""Clients that use one node's cell endpoint and never retry."""

import http.client
import json
import re
import ssl
import urllib.request
from contextlib import closing
from pathlib import Path

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from support.fleet import DEADLINE_SECONDS, NEAR, read, wait
from support.sessions import connect, credentials, keys_of

NO_RETRIES = Config(retries={"total_max_attempts": 1}, signature_version="v4", read_timeout=DEADLINE_SECONDS)
S3_CONFIG = NO_RETRIES.merge(Config(signature_version="s3v4", s3={"addressing_style": "path"}))


class Node:
    def __init__(self, fleet, cell, number):
        self.fleet, self.cell, self.name = fleet, cell, f"{cell}-{number}"
        self.addresses = fleet.addresses(self.name)
        self.config = Path(fleet.data, "cells", cell, str(number), "config.endpoint.toml")
        self.generated, self.ca = self.config.read_text(), str(Path(fleet.data, "tls", "s3-ca.crt"))

    def client(self, keys, service="s3", tls=False):
        url = f"https://{self.addresses['endpoint-tls']}" if tls else f"http://{self.addresses['endpoint']}"
        config = S3_CONFIG if service == "s3" else NO_RETRIES
        return connect(url, keys, service, config=config, verify=self.ca if tls else None)

    def connect(self, source, tls=False):
        options = {"timeout": DEADLINE_SECONDS, "source_address": (source, 0)}
        if tls:
            context = ssl.create_default_context(cafile=self.ca)
            return closing(http.client.HTTPSConnection(self.addresses["endpoint-tls"], context=context, **options))
        return closing(http.client.HTTPConnection(self.addresses["endpoint"], **options))

    def send(self, *request, source="127.0.0.1", tls=False, **more):
        with self.connect(source, tls) as connection:
            return exchange(connection, *request, **more)

    def admin(self, path):
        with urllib.request.urlopen(f"http://{self.addresses['admin']}{path}", timeout=DEADLINE_SECONDS) as response:
            return response.read().decode()

    def relayed(self):
        counts = re.findall(r'\nbulkhead_endpoint_requests_total{.*path="relay".*} (\d+)', self.admin("/metrics"))
        return sum(map(int, counts))

    def tallied(self):
        """The number of successful tries that this endpoint has counted for each node."""
        return [sum(map(sum, tally["latencies"])) for tally in json.loads(self.admin(f"/tallies/{self.cell}")).values()]

    def restart(self, settings=""):
        """Restarts the node with additional keys in its `[endpoint]` table."""
        self.config.write_text(self.generated.replace("[endpoint]\n", f"[endpoint]\n{settings}\n"))
        self.fleet.run("node", "stop", self.name)
        self.fleet.run("node", "start", self.name)

    def wait_until_serving(self, *accounts):
        for account in accounts:
            wait(f"the endpoint of {self.name}", self.client(keys_of(account)).list_buckets)


def exchange(connection, account, method, path, headers=None, body=b""):
    """Sends a request that is anonymous if `account` is None. `headers` are not signed."""
    request = AWSRequest(method, f"http://{connection.host}:{connection.port}{path}", data=body)
    if account:
        S3SigV4Auth(credentials(keys_of(account)), "s3", NEAR).add_auth(request)
    connection.request(method, path, body or None, dict(request.headers) | (headers or {}))
    response = connection.getresponse()
    response.body = response.read()
    return response


def processes(fleet, prefix):
    return [process for process in fleet.json("node", "list") if process["name"].startswith(prefix)]


def clients(account, cell):
    """One client without retries for the endpoint of each node."""
    addresses = [node["addresses"]["endpoint"] for node in processes(account.fleet, f"{cell}-")]
    assert len(addresses) == 3, addresses
    return [connect(f"http://{address}", keys_of(account), config=S3_CONFIG) for address in addresses]


def account_in_c1(fleet, name):
    """Creates an account with a bucket of the same name. Returns the account and its clients for c1."""
    account = fleet.account(name)
    assert account.cell() == "c1"
    account.bucket(name)
    account.s3.put_object(Bucket=name, Key="k", Body=b"old")
    return account, clients(account, "c1")


def assert_value(nodes, bucket, value):
    found = [read(s3, bucket, "k") for s3 in nodes]
    assert found == [value] * len(nodes), found
