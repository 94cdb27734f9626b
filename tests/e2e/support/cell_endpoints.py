"""Clients that use one node's cell endpoint and never retry."""

import http.client
import json
import re
import ssl
import urllib.request
from contextlib import closing
from pathlib import Path

import boto3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from support.fleet import DEADLINE_SECONDS, NEAR, wait

NO_RETRIES = Config(retries={"total_max_attempts": 1}, signature_version="v4", read_timeout=DEADLINE_SECONDS)
PATH_STYLE = Config(signature_version="s3v4", s3={"addressing_style": "path"})


def tenants(fleet):
    """Two accounts in different cells, each with a versioned bucket of its name."""
    accounts = {name: fleet.account(name, "--apart", "pair") for name in ("near", "far")}
    for name, account in accounts.items():
        account.bucket(name, versions=True)
    return accounts.values()


def keys_of(account):
    return {"AccessKeyId": account.key["access_key_id"], "SecretAccessKey": account.key["secret_access_key"]}


def credentials(keys):
    return keys["AccessKeyId"], keys["SecretAccessKey"], keys.get("SessionToken")


class Node:
    def __init__(self, fleet, cell, number):
        self.fleet, self.cell, self.name = fleet, cell, f"{cell}-{number}"
        self.addresses = fleet.addresses(self.name)
        self.config = Path(fleet.data, "cells", cell, str(number), "config.endpoint.toml")
        self.generated, self.ca = self.config.read_text(), str(Path(fleet.data, "tls", "s3-ca.crt"))
        self.session = boto3.Session(region_name=NEAR)

    def client(self, keys, service="s3", tls=False):
        url = f"https://{self.addresses['endpoint-tls']}" if tls else f"http://{self.addresses['endpoint']}"
        options = dict(zip(("aws_access_key_id", "aws_secret_access_key", "aws_session_token"), credentials(keys)))
        options["config"] = NO_RETRIES.merge(PATH_STYLE) if service == "s3" else NO_RETRIES
        return self.session.client(service, endpoint_url=url, verify=self.ca if tls else None, **options)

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
        S3SigV4Auth(Credentials(*credentials(keys_of(account))), "s3", NEAR).add_auth(request)
    connection.request(method, path, body or None, dict(request.headers) | (headers or {}))
    response = connection.getresponse()
    response.body = response.read()
    return response
