"""The DNS server as `dig` sees it: the protocol, a move, failed nodes, and an outage of the control plane."""

import http.client
import json
import os
import re
import signal
import subprocess
from contextlib import closing
from urllib.parse import urlsplit

import botocore.config
from support.fleet import dev_options, read, wait
from support.sessions import connect, keys_of
from support.tools import require

ZONE = "bulkhead.test"
UNKNOWN = f"123456789012.{ZONE}"


class Resolver:
    def __init__(self, fleet):
        self.server, self.port = fleet.addresses("dns-1")["dns"].split(":")

    def dig(self, *words):
        command = [require("dig"), "-r", f"@{self.server}", "-p", self.port, "+timeout=30", "+tries=1", *words]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def addresses(self, name):
        return set(self.dig("+short", name).split())

    def summary(self, *words):
        """The status, the flags, and the record types of the answer and authority sections."""
        output = self.dig("+norecurse", "+comments", *words)
        parts = list(re.search(r"status: (\w+).*?flags: qr ?(.*?);", output, re.DOTALL).groups())
        for section, records in re.findall(r"(ANSWER|AUTHORITY) SECTION:\n((?:.+\n)+)", output):
            parts += [section.lower(), *sorted({line.split()[3] for line in records.splitlines()})]
        return " ".join(filter(None, parts))

    def expect(self, name, addresses):
        wait(f"{name} to resolve to {addresses}", lambda: self.addresses(name) == addresses)


def endpoints(fleet, cell, nodes=(1, 2, 3)):
    return {fleet.addresses(f"{cell}-{node}")["endpoint"].split(":")[0] for node in nodes}


def client(account, endpoint, style, signature="s3v4"):
    config = botocore.config.Config(signature_version=signature, s3={"addressing_style": style})
    return connect(endpoint, keys_of(account), config=config)


def send(address, method, url, body=b"", headers=None):
    """Sends a request for `url` to `address`, and returns the headers of its successful response."""
    url = urlsplit(url)
    with closing(http.client.HTTPConnection(address, url.port, timeout=60)) as connection:
        connection.request(method, f"{url.path}?{url.query}", body, {"Host": url.netloc} | (headers or {}))
        response = connection.getresponse()
        assert response.status < 300, response.read()
        return response.headers


def put(account, address, style, key, signature="s3v4"):
    s3 = client(account, account.key["endpoints"][0], style, signature)
    url = s3.generate_presigned_url("put_object", {"Bucket": "photos", "Key": key})
    assert urlsplit(url).hostname == ("photos." if style == "virtual" else "") + f"{account.id}.{ZONE}"
    send(address, "PUT", url, key.encode())


def check_form_and_copy(fleet, account, address):
    s3 = client(account, account.key["endpoints"][0], "virtual")
    form = s3.generate_presigned_post("photos", "form")
    part = '--b\r\nContent-Disposition: form-data; name="{}"\r\n\r\n{}\r\n'
    body = "".join(part.format(*field) for field in [*form["fields"].items(), ("file", "text")]) + "--b--\r\n"
    headers = send(address, "POST", form["url"], body, {"Content-Type": "multipart/form-data; boundary=b"})
    assert headers["Location"] == form["url"] + "form"

    fleet.run("cell", "close", account.cell())
    other = fleet.account("other")
    other.bucket("shared")
    bodies = other.fill("shared", 1)
    allow = {"Effect": "Allow", "Principal": {"AWS": account.id}, "Action": "s3:GetObject"}
    policy = {"Version": "2012-10-17", "Statement": [allow | {"Resource": "arn:aws:s3:::shared/*"}]}
    other.s3.put_bucket_policy(Bucket="shared", Policy=json.dumps(policy))
    url = s3.generate_presigned_url("copy_object", {"Bucket": "photos", "Key": "k0", "CopySource": "shared/k0"})
    send(address, "PUT", url, headers={"x-amz-copy-source": "shared/k0"})
    account.assert_holds("photos", bodies)


def check_router_keeps_path_style(fleet, account):
    s3 = client(account, f"http://logs.{account.id}.corp.test:{fleet.port}", "path")
    url = s3.generate_presigned_url("put_object", {"Bucket": "photos", "Key": "router"})
    send("127.0.0.1", "PUT", url, b"router", {"x-bulkhead-account-host": "1"})
    assert read(account.s3, "photos", "router") == b"router"


def check_writes(account, address, label):
    for style, signature in [("path", "s3v4"), ("virtual", "s3v4"), ("virtual", "s3")]:
        # If the host were misread, this would go to the bucket "logs".
        key = f"logs/{label}-{style}-{signature}"
        put(account, address, style, key, signature)
        assert read(account.s3, "photos", key) == key.encode()


def check_protocol(dns, name):
    for question, expected in [
        (f"{name} A", "NOERROR aa answer A"),
        (f"{name} A +noedns", "NOERROR aa answer A"),
        (f"my.new-bucket.{name.upper()} A", "NOERROR aa answer A"),
        (f"{name} AAAA", "NOERROR aa authority SOA"),
        (f"{name} NS", "NOERROR aa authority SOA"),
        (f"{ZONE} SOA", "NOERROR aa answer SOA"),
        (f"{ZONE} NS", "NOERROR aa answer NS"),
        (f"{ZONE} A", "NOERROR aa authority SOA"),
        (f"{UNKNOWN} A", "NXDOMAIN aa authority SOA"),
        (f"www.{ZONE} A", "NXDOMAIN aa authority SOA"),
        (f"not{ZONE} A", "REFUSED"),
        (f"{name} CH A", "REFUSED"),
        (f"{ZONE} AXFR", "REFUSED"),
        (f"{ZONE} IXFR=1", "REFUSED"),
        (f"{ZONE} SOA +opcode=update", "NOTIMP"),
        (f"{name} A +edns=1 +noednsnegotiation", "BADVERS"),
        (f"{name} +header-only", "FORMERR"),
    ]:
        for transport in ([], ["+tcp"]):
            found = dns.summary(*transport, *question.split())
            assert found == expected, (question, transport, found)
    # Resolvers randomise the case of a name and expect it back unchanged.
    assert f"\n;{name.title()}." in dns.dig(name.title())
    assert dns.dig("+tcp", "+keepopen", name, name).count("NOERROR") == 2


def check_move(fleet, dns, account, name):
    target = account.other_cell()
    old, new = endpoints(fleet, account.cell()), endpoints(fleet, target)
    fleet.control_plane("stop")
    fleet.run("node", "start", "control-plane-1", env={"BULKHEAD_FAIL_POINT": "move-fenced:1"})
    wait("a move to be possible", lambda: fleet.run("account", "move", account.id, "--dry-run"))
    fleet.run("account", "move", account.id, "--to", target, "--wait", 0, check=False)
    wait("the crash in the middle of the move", lambda: not process(fleet, "control-plane-1")["alive"])
    dns.expect(name, old)

    def has_moved():
        found = dns.addresses(name)
        assert found and (found <= old or found <= new), found
        # The interrupted move is cancelled if its fence has expired.
        if account.cell() != target:
            fleet.run("account", "move", account.id, "--to", target, "--wait", 0)
        return found == new

    fleet.control_plane("start")
    wait("the name to follow the move", has_moved)
    check_writes(account, min(new), "moved")
    check_writes(account, min(old), "relayed")


def process(fleet, name):
    return next(row for row in fleet.json("node", "list") if row["name"] == name)


def check_failed_node(fleet, dns, name, cell):
    pid, everyone, others = process(fleet, f"{cell}-3")["pid"], endpoints(fleet, cell), endpoints(fleet, cell, (1, 2))
    for fault in (signal.SIGSTOP, signal.SIGKILL):
        dns.expect(name, everyone)
        os.kill(pid, fault)
        try:
            dns.expect(name, others)
        finally:
            if fault == signal.SIGSTOP:
                os.kill(pid, signal.SIGCONT)


@dev_options("--dns", "--mutual-tls")
def test_an_accounts_name_follows_moves_and_failures(fleet):
    dns, account = Resolver(fleet), fleet.account("team")
    name = f"{account.id}.{ZONE}"
    account.bucket("photos")
    account.bucket("logs")
    dns.expect(name, endpoints(fleet, account.cell()))
    check_protocol(dns, name)
    check_writes(account, min(dns.addresses(name)), "before")
    check_form_and_copy(fleet, account, min(dns.addresses(name)))
    check_router_keeps_path_style(fleet, account)
    check_move(fleet, dns, account, name)

    cell = account.cell()
    fleet.run("node", "kill", "control-plane-1", "router-1")
    wait("the table to count as stale", lambda: dns.summary(UNKNOWN) == "SERVFAIL")
    fleet.run("node", "stop", "dns-1")
    fleet.run("node", "start", "dns-1")
    dns.expect(name, endpoints(fleet, cell))
    assert dns.summary(UNKNOWN) == "SERVFAIL"
    put(account, min(dns.addresses(name)), "virtual", "outage")
    check_failed_node(fleet, dns, name, cell)
