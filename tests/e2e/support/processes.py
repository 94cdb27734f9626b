"""The processes of a fleet, and clients for their internal listeners."""

import http.client
import json
import socket
import ssl
import tomllib
from contextlib import closing
from pathlib import Path

from support.fleet import DEADLINE_SECONDS, CommandFailed, wait


class AdminError(CommandFailed):
    """A node's admin API returned an error."""


def http_request(address, method, path, tls=None, timeout=DEADLINE_SECONDS, **options):
    """Sends one request on a new connection. Returns the status and the text of the response."""
    if tls:
        connection = http.client.HTTPSConnection(address, timeout=timeout, context=tls)
    else:
        connection = http.client.HTTPConnection(address, timeout=timeout)
    with closing(connection):
        connection.request(method, path, **options)
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace")


def tls_client(ca, certificate=None, key=None):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    if certificate:
        context.load_cert_chain(certificate, key)
    return context


class Process:
    """A row of `bulkhead node list`."""

    def __init__(self, row):
        self.name = row["name"]
        self.role = row["role"]
        self.cell = row.get("cell")
        self.id = row.get("node")
        self.addresses = row["addresses"]
        self.config_file = Path(row["argv"][-1])

    def config(self):
        return tomllib.loads(self.config_file.read_text())

    def request(self, listener, method, path, **options):
        """Calls an internal listener, with the process's own certificate if the fleet uses mutual TLS."""
        files = self.config().get("tls")
        return http_request(self.addresses[listener], method, path, files and tls_client(**files), **options)

    def is_ready(self):
        try:
            status, _ = self.request("admin" if "admin" in self.addresses else "api", "GET", "/readyz")
        except OSError:
            return False
        return status == 200

    def admin(self, method, path, body=None, **options):
        """Calls the admin API of a cell's node."""
        token = Path(self.config()["admin_token_file"]).read_text().strip()
        options["headers"] = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        status, text = self.request("admin", method, f"/admin/v1/{path}", body=body and json.dumps(body), **options)
        if status >= 300:
            raise AdminError(f"{method} {path} on {self.name} returned {status}: {text}")
        return json.loads(text or "null")

    def mark(self, purpose="certify", seconds=1200):
        """Allows fault injection on this node."""
        self.admin("PUT", "drill", {"purpose": purpose, "seconds": seconds})

    def inject(self, fault):
        self.admin("POST", "drill/fault", fault)


def processes(fleet, **attributes):
    """The processes with the given attributes, such as `cell="c1"` or `role="router"`."""
    return [Process(row) for row in fleet.json("node", "list") if attributes.items() <= row.items()]


def wait_until_ready(servers):
    for server in servers:
        wait(f"{server.name} to be ready", server.is_ready)


def start_s3_server(fleet, name):
    """Starts a node or a router, and waits until it accepts connections. `node start` does not wait for that."""
    fleet.run("node", "start", name)
    port = int(fleet.addresses(name)["s3"].rpartition(":")[2])

    def is_listening():
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    wait(f"{name} to listen", is_listening)


def wait_for_leader(nodes):
    def leader():
        return next((node for node in nodes if node.admin("GET", "status")["leader"] == node.id), None)

    return wait("a leader", leader)
