"""Servers for the ACME tests, all on loopback: Pebble, a mock CA for the features that Pebble 2.4 lacks, and a proxy."""

import base64
import contextlib
import datetime
import http.client
import json
import os
import select
import socket
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
)
from support.fleet import reserve_ports, wait
from support.tools import require

DAY = 86_400
AUTHORITY_KEY = b"\xfb" * 20
PROXIED_HOST = "ca.invalid"


def base64url(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def decode(text):
    return base64.urlsafe_b64decode(text + "==")


def in_seconds(seconds):
    return datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=seconds)


def new_key():
    return ec.generate_private_key(ec.SECP256R1())


def key_pem(key):
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


def pem(certificate):
    return certificate.public_bytes(Encoding.PEM).decode()


def sign(signer, public_key, name, begins=-60, ends=90 * DAY):
    """The serial number has its top bit set, so that its DER encoding needs a leading zero."""
    subject = x509.Name.from_rfc4514_string("CN=mock")
    builder = x509.CertificateBuilder(subject, subject, public_key, int.from_bytes(b"\x80" + os.urandom(8)))
    builder = builder.not_valid_before(in_seconds(begins)).not_valid_after(in_seconds(ends))
    builder = builder.add_extension(
        x509.SubjectAlternativeName([x509.DNSName(name), x509.IPAddress(ip_address("127.0.0.1"))]), critical=False
    )
    return builder.add_extension(x509.AuthorityKeyIdentifier(AUTHORITY_KEY, None, None), critical=False).sign(
        signer, hashes.SHA256()
    )


def ari_id(certificate):
    return f"{base64url(AUTHORITY_KEY)}.{base64url(certificate.serial_number.to_bytes(10))}"


class Site(contextlib.ExitStack):
    """The ports, files and processes of one test."""

    def __init__(self, fleet):
        super().__init__()
        first, guard = reserve_ports()
        self.enter_context(guard)
        self.fleet, self.ports, key = fleet, iter(range(first, first + 110)), new_key()
        self.tls = (
            self.write("ca.crt", pem(sign(key, key.public_key(), PROXIED_HOST))),
            self.write("ca.key", key_pem(key)),
        )
        self.account_key = self.write("account.key", key_pem(new_key()))

    def write(self, name, text):
        Path(self.fleet.dir, name).write_text(text)
        return os.path.join(self.fleet.dir, name)

    def spawn(self, name, command, **env):
        log = Path(self.fleet.data, f"{name}.log")
        with log.open("w") as output:
            process = subprocess.Popen(command, env={"PATH": os.environ["PATH"], **env}, stdout=output, stderr=output)
        self.callback(process.wait)
        self.callback(process.kill)
        return process, log

    def serve(self, server):
        threading.Thread(target=self.enter_context(server).serve_forever, daemon=True).start()
        self.callback(server.shutdown)


class Pebble:
    """Requires external account binding, and validates every name at one port of 127.0.0.1."""

    def __init__(self, site):
        api, dns, management = (f"127.0.0.1:{next(site.ports)}" for _ in range(3))
        self.directory, self.challenge_port, self.hmac_key = (
            f"https://{api}/dir",
            next(site.ports),
            base64url(os.urandom(32)),
        )
        site.spawn(
            "dns",
            [
                require("pebble-challtestsrv"),
                f"-dns01={dns}",
                f"-management={management}",
                "-defaultIPv6=",
                "-http01=",
                "-https01=",
                "-tlsalpn01=",
            ],
        )
        config = {
            "listenAddress": api,
            "httpPort": self.challenge_port,
            "certificate": site.tls[0],
            "privateKey": site.tls[1],
        }
        config |= {"externalAccountBindingRequired": True, "externalAccountMACKeys": {"fleet": self.hmac_key}}
        command = [
            require("pebble"),
            "-dnsserver",
            dns,
            "-config",
            site.write("pebble.json", json.dumps({"pebble": config})),
        ]
        _, self.log = site.spawn("pebble", command, PEBBLE_VA_NOSLEEP="1", PEBBLE_WFE_NONCEREJECT="0")
        wait("Pebble", lambda: listens(api) and listens(dns))

    def orders(self):
        return self.log.read_text().count("Added order")


class DnsPebble:
    """Looks up all names, including those of DNS challenges, at `dns_server`."""

    def __init__(self, site, dns_server):
        api, management = (f"127.0.0.1:{next(site.ports)}" for _ in range(2))
        self.directory = f"https://{api}/dir"
        config = {"listenAddress": api, "managementListenAddress": management, "httpPort": next(site.ports)}
        config |= {"certificate": site.tls[0], "privateKey": site.tls[1]}
        config_file = site.write("pebble.json", json.dumps({"pebble": config}))
        command = [require("pebble"), "-dnsserver", dns_server, "-config", config_file]
        site.spawn("pebble", command, PEBBLE_VA_NOSLEEP="1", PEBBLE_WFE_NONCEREJECT="0", PEBBLE_AUTHZREUSE="0")
        wait("Pebble", lambda: listens(api) and listens(management))

        context = ssl.create_default_context(cafile=site.tls[0])
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        with contextlib.closing(http.client.HTTPSConnection(management, context=context)) as connection:
            connection.request("GET", "/roots/0")
            self.root = site.write("root.crt", connection.getresponse().read().decode())


def listens(address):
    with contextlib.suppress(OSError), socket.create_connection(address.split(":")):
        return True


class MockCa(ThreadingHTTPServer):
    """Issues without challenges. `urgent` and `replaced` hold ARI identifiers, and `limited` holds names that are over a rate limit."""

    def __init__(self, site):
        super().__init__(("127.0.0.1", 0), MockRequest)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*site.tls)
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.directory = f"https://127.0.0.1:{self.server_port}/directory"
        self.urgent, self.replaced, self.limited, self.asked = set(), set(), set(), set()
        self.orders, self.issued = {}, {}
        site.serve(self)


class QuietRequest(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass


class MockRequest(QuietRequest):
    def url(self, path):
        return f"https://{self.headers['Host']}/{path}"

    def reply(self, body, status=200, headers=None):
        data = (body if isinstance(body, str) else json.dumps(body)).encode()
        self.send_response(status)
        for name, value in {"Replay-Nonce": "nonce", "Content-Length": len(data), **(headers or {})}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(data)

    def do_HEAD(self):
        self.reply("")

    def do_GET(self):
        if self.path == "/directory":
            return self.reply({name: self.url(name) for name in ("newNonce", "newAccount", "newOrder", "renewalInfo")})
        certificate = self.path.removeprefix("/renewalInfo/")
        start = -2 * DAY if certificate in self.server.urgent else 60 * DAY
        self.server.asked.add(certificate)
        return self.reply(
            {"suggestedWindow": {"start": in_seconds(start).isoformat(), "end": in_seconds(start + DAY).isoformat()}}
        )

    def do_POST(self):
        payload = json.loads(
            decode(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["payload"]) or "{}"
        )
        ca, (call, _, name), replaces = self.server, self.path[1:].partition("/"), payload.get("replaces")
        if call == "newAccount":
            return self.reply({}, headers={"Location": self.url("account")})
        if call == "certificate":
            return self.reply(pem(ca.issued[name]))
        if call == "finalize":
            ca.issued[name] = sign(new_key(), x509.load_der_x509_csr(decode(payload["csr"])).public_key(), name)
        if call == "newOrder":
            name = payload["identifiers"][0]["value"]
            ca.orders.setdefault(name, []).append(replaces)
            if name in ca.limited:
                return self.reply({"type": "urn:ietf:params:acme:error:rateLimited"}, 429, {"Retry-After": DAY})
            if replaces in ca.replaced:
                return self.reply({"type": "urn:ietf:params:acme:error:alreadyReplaced"}, 409)
        order = {"status": "valid" if name in ca.issued else "ready", "authorizations": [], "replaces": replaces}
        order |= {step: self.url(f"{step}/{name}") for step in ("finalize", "certificate")}
        return self.reply(order, headers={"Location": self.url(f"order/{name}")})


def proxy_to(site, ca):
    """Returns the URL of a proxy whose tunnels all lead to the mock CA."""

    class Tunnel(QuietRequest):
        def do_CONNECT(self):
            with socket.create_connection(ca.server_address) as upstream, contextlib.suppress(ConnectionError):
                self.send_response(200)
                self.end_headers()
                other = {upstream: self.connection, self.connection: upstream}
                while data := (source := select.select(list(other), [], [])[0][0]).recv(65_536):
                    other[source].sendall(data)

    server = ThreadingHTTPServer(("127.0.0.1", 0), Tunnel)
    site.serve(server)
    return f"http://127.0.0.1:{server.server_port}"
