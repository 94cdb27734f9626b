"""Routers obtain the wildcard certificate of account names with a DNS challenge, and nodes fetch it from them."""

import contextlib
import json
import re
import socket
import ssl
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from support.acme_servers import DAY, DnsPebble, Site, in_seconds, key_pem, new_key, pem
from support.cell_endpoints import Node
from support.fleet import read, wait
from support.internal_calls import call_as
from support.processes import tls_client
from support.signals import count_in_logs, problems
from support.tools import CLIENTS, REPOSITORY

ZONE = "bulkhead.test"
# Makes Node.js resolve one name, and no other, to a node's address.
RESOLVER = """
require("dns").lookup = (name, options, done) => {
  const address = process.env.ADDRESS;
  if (name !== process.env.NAME) return done(new Error(`${name} is not the account's name`));
  return options.all ? done(null, [{ address, family: 4 }]) : done(null, address, 4);
};
"""


class Endpoint:
    """A node whose only certificate is the one that it gets from the routers."""

    def __init__(self, fleet, number, port):
        self.node = Node(fleet, "c1", number)
        self.ip, self.port = self.node.addresses["endpoint"].split(":")[0], port
        self.node.restart(f'tls = {{ listen = "{self.ip}:{port}", account_certificate = true }}')

    def verified_certificate(self, name, root):
        context = ssl.create_default_context(cafile=root)
        with (
            contextlib.suppress(OSError),
            socket.create_connection((self.ip, self.port)) as connection,
            context.wrap_socket(connection, server_hostname=name) as tls,
        ):
            return tls.getpeercert()


def start_with_roles(fleet):
    """Starts a fleet whose processes have certificates with roles, but which still accepts the machine token.

    Returns a TLS client for each role.
    """
    tls, ca_key, key = Path(fleet.data, "tls"), new_key(), new_key()

    def issue(file, name, public_key, extension):
        issuer, subject = (x509.Name.from_rfc4514_string(f"CN={text}") for text in ("ca", name))
        builder = x509.CertificateBuilder(issuer, subject, public_key, x509.random_serial_number())
        builder = builder.not_valid_before(in_seconds(-DAY)).not_valid_after(in_seconds(90 * DAY))
        (tls / file).write_text(pem(builder.add_extension(extension, critical=False).sign(ca_key, hashes.SHA256())))

    tls.mkdir(parents=True)
    (tls / "fleet.key").write_text(key_pem(key))
    address = x509.IPAddress(ip_address("127.0.0.1"))
    issue("ca.crt", "ca", ca_key.public_key(), x509.BasicConstraints(ca=True, path_length=None))
    issue("fleet.crt", "fleet", key.public_key(), x509.SubjectAlternativeName([address]))
    roles = ("router", "dns", "node.c1", "node.removed")
    for role in roles:
        names = x509.SubjectAlternativeName([address, x509.UniformResourceIdentifier(f"urn:bulkhead:{role}:test")])
        issue(f"fleet.{role}.crt", role, key.public_key(), names)

    fleet.up({}, "--one-cell", "--dns", "--mutual-tls")
    return {role: tls_client(tls / "ca.crt", tls / f"fleet.{role}.crt", tls / "fleet.key") for role in roles}


def enable_acme(site, ca):
    """The router's own name does not resolve, which must not affect the certificate of account names."""
    config = Path(site.fleet.data, "router.toml")
    config.write_text(f"""{config.read_text()}
        [s3_tls]
        listen = "127.0.0.1:{next(site.ports)}"
        [s3_tls.acme]
        names = ["unknown.{ZONE}"]
        account_zone = "{ZONE}"
        directory = "{ca.directory}"
        account_key_file = "{site.account_key}"
        listen = "127.0.0.1:0"
        ca_file = "{site.tls[0]}"
    """)
    site.fleet.run("node", "stop", "router-1")
    site.fleet.run("node", "start", "router-1")


def make_renewal_due(fleet):
    fleet.run("node", "stop", "router-1")
    [file] = Path(fleet.data).glob("*/acme-accounts.json")
    state_id, state = json.loads(file.read_text())
    state["issued"] |= {"obtained_at": state["issued"]["obtained_at"] + 1, "renew_at": 1}
    state["backoff"] |= {"changed_at": state["backoff"]["changed_at"] + 1, "until": 0}
    file.write_text(json.dumps([state_id, state]))
    fleet.run("node", "start", "router-1")


def run_javascript_example(site, account, url, variables):
    modules = CLIENTS / "node_modules"
    if not modules.exists():
        pytest.skip("the SDKs for JavaScript are not installed")

    [example] = re.findall(r"```js\n(.*?)```", (REPOSITORY / "docs/tenants/clients.md").read_text(), re.DOTALL)
    account.bucket("reports")
    env = variables | {"NODE_PATH": modules, "AWS_ENDPOINT_URL": url}
    account.run("node", "--require", site.write("resolver.cjs", RESOLVER), site.write("example.cjs", example), env=env)
    assert read(account.s3, "reports", "hello.txt") == b"Hello"


def check_machine_token_neither_publishes_challenges_nor_reads_key(fleet, clients):
    api, router = fleet.addresses("control-plane-1")["api"], fleet.addresses("router-1")["admin"]
    token = Path(fleet.data, "machine.token").read_text().strip()

    def publish(role, zone=ZONE, value="a" * 43):
        return call_as(clients[role], api, "PUT", "/v1/dns/challenge", {"zone": zone, "value": value}, token)

    assert publish("router") == 400
    config = Path(fleet.data, "control-plane.toml")
    config.write_text(config.read_text().replace("[dns]\n", "[dns]\nallow_acme_challenges = true\n"))
    fleet.control_plane("stop")
    fleet.control_plane("start")
    wait("the control plane", lambda: publish("router") == 204)

    assert [publish(role) for role in clients] == [204, 403, 403, 403]
    assert [publish("router", zone="other.test"), publish("router", value="a"), publish("router", value=" " * 43)] == [400] * 3

    record = (REPOSITORY / "control-plane/src/acme/record.rs").read_text()
    path = "/v1/acme/" + re.search(r'DNS_CHALLENGE_ID: &str = "(.*)"', record)[1]
    assert call_as(clients["node.c1"], api, "PUT", path, {"seen": "a" * 43, "sealed": "b" * 43}, token) == 400

    assert [call_as(tls, router, "GET", "/account-certificate", token=token) for tls in clients.values()] == [401, 401, 200, 401]


@pytest.mark.unstarted
def test_endpoints_get_and_renew_wildcard_certificate_from_pebble(fleet):
    clients = start_with_roles(fleet)
    account = fleet.account("team")
    check_machine_token_neither_publishes_challenges_nor_reads_key(fleet, clients)
    name = f"{account.id}.{ZONE}"

    def advertised():
        return fleet.json("account", "show", account.id).get("endpoints", [])

    with Site(fleet) as site:
        ca, port = DnsPebble(site, fleet.addresses("dns-1")["dns"]), next(site.ports)
        endpoints = [Endpoint(fleet, number, port) for number in (1, 2, 3)]
        assert advertised() == []

        def missing_certificate_is_reported():
            return "certificate of account names" in json.dumps(problems(fleet).get("endpoint-fails"))

        wait("the missing certificate in the health report", missing_certificate_is_reported)
        assert "account-certificate.pem" not in fleet.run("health", "--json", check=False).stdout
        assert not count_in_logs(fleet, "account-certificate.pem expires")

        def shared_serial():
            certificates = [endpoint.verified_certificate(name, ca.root) for endpoint in endpoints]
            serials = {certificate and certificate["serialNumber"] for certificate in certificates}
            return len(serials) == 1 and serials.pop()

        enable_acme(site, ca)
        first = wait("the certificate on all nodes", shared_serial)
        assert endpoints[0].verified_certificate(name, ca.root)["subjectAltName"] == (("DNS", f"*.{ZONE}"),)
        wait("the warning to end", lambda: not missing_certificate_is_reported())
        url = f"https://{name}:{port}"
        wait("the account's name to be advertised", lambda: advertised() == [url])
        assert f"{url} (use path-style requests)" in fleet.run("account", "show", account.id).stdout
        variables = {"NAME": name, "ADDRESS": endpoints[0].ip, "NODE_EXTRA_CA_CERTS": ca.root}
        run_javascript_example(site, account, url, variables)

        make_renewal_due(fleet)
        second = wait("the renewal on all nodes", lambda: (serial := shared_serial()) != first and serial)

        fleet.run("node", "kill", "control-plane-1", "router-1")
        fleet.run("node", "stop", "c1-1")
        fleet.run("node", "start", "c1-1")
        assert wait("the saved certificate", shared_serial) == second
