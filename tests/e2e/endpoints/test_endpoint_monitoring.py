"""Usage, logs, rollouts and health checks cover the requests that bypass the routers."""

import datetime
import json
import socket
import time
import tomllib
import urllib.error
import urllib.request
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from support.cell_endpoints import Node
from support.fleet import dev_options, read, wait
from support.sessions import keys_of, tenants

CLIENT = "127.0.0.7"


def access_log(account):
    objects = account.s3.list_objects_v2(Bucket="logs").get("Contents", [])
    return b"".join(read(account.s3, "logs", one["Key"]) for one in objects).decode().splitlines()


def enable_logging(fleet, account):
    fleet.run("setting", "set", "cell.access-log-seconds", 3, "--bake-seconds", 0)
    account.bucket("logs")
    status = {"LoggingEnabled": {"TargetBucket": "logs", "TargetPrefix": ""}}
    account.s3.put_bucket_logging(Bucket="near", BucketLoggingStatus=status)
    enabled = time.time() * 1000

    def has_noticed(node):
        job = next(job for job in node["jobs"]["jobs"] if job["job"] == "journals")
        return job["state"] == "waiting" and job["last_step"] > enabled + 2000

    wait("all nodes to log the bucket", lambda: all(map(has_noticed, fleet.json("cell", "jobs", account.cell()))))


def summarised(node, listener, path, token):
    """The body of a summary, or the status of the refusal."""
    secret = Path(node.fleet.data, "cells", node.cell, f"{token}.token").read_text().strip()
    url = f"http://{node.addresses[listener]}{path}"
    try:
        with urllib.request.urlopen(urllib.request.Request(url, headers={"Authorization": f"Bearer {secret}"})) as body:
            return json.load(body)
    except urllib.error.HTTPError as error:
        return error.code


def test_one_node_summarises_its_running_peers(fleet):
    node = Node(fleet, "c1", 1)

    def nodes():
        return sorted(one["status"]["node"] for one in summarised(node, "admin", "/admin/v1/summary", "admin")["nodes"])

    assert summarised(node, "admin", "/admin/v1/summary", "peer") == 401
    assert summarised(node, "peer", "/summary", "admin") == 401
    wait("a summary of all nodes", lambda: nodes() == [1, 2, 3])
    fleet.run("node", "stop", "c1-3")
    wait("a summary without the stopped node", lambda: nodes() == [1, 2])
    wait("the stopped node to be reported", lambda: is_reported(fleet, "node-down", "c1-3"))


def test_direct_and_relayed_requests_are_counted_once(fleet):
    # A hedged request is counted by both of its nodes.
    fleet.run("setting", "set", "router.second-tries", "off", "--bake-seconds", 0)
    near, far = tenants(fleet)
    direct, relaying = Node(fleet, near.cell(), 1), Node(fleet, far.cell(), 1)
    enable_logging(fleet, near)
    responses = [node.send(near, "DELETE", "/near/counted", source=CLIENT) for node in (direct, relaying) * 2]
    assert {response.status for response in responses} == {204}
    ids = [response.getheader("x-amz-request-id") for response in responses]

    # During a rollout, the requests of a single client must be measured on all nodes.
    fleet.run("setting", "set", "router.compare-nodes", "true", "--cell", direct.cell, "--bake-seconds", 0)
    s3 = direct.client(keys_of(near))

    def is_spread():
        for _ in range(20):
            s3.list_buckets()
        return sum(count >= 30 for count in direct.tallied()) == 3

    wait("the endpoint to measure all nodes", is_spread)

    def deletes():
        [account] = fleet.json("usage", near.id)["accounts"]
        return sum(period["deletes"] for bucket in account["buckets"] for period in bucket["periods"])

    def logged():
        lines = [line for line in access_log(near) if f" {CLIENT} " in line]
        return [sum(request in line for line in lines) for request in ids]

    wait("the usage and the access log", lambda: deletes() >= len(ids) and all(logged()))
    assert (deletes(), logged()) == (len(ids), [1] * len(ids))
    assert len(fleet.json("audit", "--requests", "--who", CLIENT)["changes"]) == len(ids)


def is_reported(fleet, kind, *words):
    problems = json.loads(fleet.run("health", "--json", check=False).stdout)["problems"]
    return any(one["kind"] == kind and all(word in str(one) for word in words) for one in problems)


def use_expiring_certificate(node):
    """Configures a self-signed certificate that expires tomorrow."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=localhost")
    now, day, pem = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1), serialization.Encoding.PEM
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
    contents = {
        "crt": builder.sign(key, hashes.SHA256()).public_bytes(pem),
        "key": key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
    }
    for path in tomllib.loads(node.generated)["endpoint"]["tls"]["certificates"][0].values():
        extension = path.rpartition(".")[2]
        file = node.config.with_name(f"expiring.{extension}")
        file.touch(0o600)
        file.write_bytes(contents[extension])
        node.generated = node.generated.replace(path, str(file))


@dev_options("--tls")
def test_health_reports_the_problems_of_endpoints(fleet):
    node, probed = Node(fleet, "c1", 1), Node(fleet, "c2", 1)
    host, port = node.addresses["endpoint"].split(":")
    fleet.run("node", "stop", node.name)
    with socket.create_server((host, int(port))):
        fleet.run("node", "start", node.name)
        wait("the occupied port", lambda: is_reported(fleet, "endpoint-fails", node.name, "not listening"))
    wait("the endpoint to listen", lambda: not is_reported(fleet, "endpoint-fails", node.name))

    use_expiring_certificate(node)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        node.restart(f'routers = ["127.0.0.1:{closed.getsockname()[1]}"]')
        wait("the unreachable router", lambda: is_reported(fleet, "endpoint-fails", node.name, "reach a router"))
        wait("the certificate", lambda: is_reported(fleet, "certificate-expires", node.name, "expiring.crt"))
        fleet.run("node", "stop", node.name)

    # An endpoint that expects the PROXY protocol drops the probes' connections, although its node is ready.
    wait("a probe of the endpoint", lambda: "bulkhead_endpoint_requests_total{" in probed.admin("/metrics"))
    probed.restart('trusted_proxies.proxy_protocol = ["127.0.0.0/8"]')
    wait("the probes to fail", lambda: is_reported(fleet, "probes-fail", probed.addresses["endpoint"]))
