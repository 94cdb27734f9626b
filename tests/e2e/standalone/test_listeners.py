"""Where a standalone server listens, and how it reads its certificates."""

import os
import threading
from pathlib import Path

import psutil
import pytest
from support.fleet import wait
from support.network import TEST_ADDRESS
from support.processes import http_request, tls_client
from support.tools import run_tool

pytestmark = pytest.mark.unstarted

HTTPS_PORT, CONSOLE_PORT, ACME_PORT = 443, 9009, 80
FLEET_FILE = """
domains = ["s3.example.org"]
[tls]
certificate = { file = "s3.crt" }
key = { file = "s3.key" }
[console]
"""
# Nothing listens at this address of the test's own network.
ACME = '[tls.acme]\ndirectory = "https://127.0.0.1:14000/directory"\n'


def write_certificate(directory, stem):
    certificate, key = Path(directory, f"{stem}.crt"), Path(directory, f"{stem}.key")
    options = """-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=s3 -addext basicConstraints=CA:FALSE
        -addext subjectAltName=DNS:s3.example.org,IP:127.0.0.1"""
    run_tool("openssl", "req", "-x509", "-keyout", key, "-out", certificate, *options.split(), home=directory)
    return certificate, key


def listeners(server):
    """The IP address of each port."""
    sockets = psutil.Process(server.process.pid).net_connections("inet")
    return {socket.laddr.port: socket.laddr.ip for socket in sockets if socket.status == psutil.CONN_LISTEN}


def write_overrides(server, text):
    Path(server.data, "host.d").mkdir(exist_ok=True)
    Path(server.data, "host.d/router.toml").write_text(text)


def test_tls_and_the_console_listen_only_where_s3_does(network, server):
    optional_ports = {HTTPS_PORT, CONSOLE_PORT, ACME_PORT}
    write_certificate(server.dir, "s3")
    fleet_file = Path(server.dir, "fleet.toml")
    fleet_file.write_text(FLEET_FILE + ACME)

    def restart(ip):
        server.stop()
        server.s3_address = f"{ip}:{server.port}"
        server.start()
        return {port: ip for port, ip in listeners(server).items() if port in optional_ports}

    server.start()
    server.run("apply", fleet_file)
    wait("the new listeners", lambda: optional_ports <= listeners(server).keys())
    assert set(listeners(server).values()) == {"127.0.0.1"}

    assert restart("0.0.0.0") == dict.fromkeys(optional_ports, "0.0.0.0")
    assert restart(TEST_ADDRESS) == dict.fromkeys(optional_ports, TEST_ADDRESS)

    write_overrides(server, f'[s3_tls]\nlisten = "0.0.0.0:{HTTPS_PORT}"\n')
    assert restart("127.0.0.1") == {HTTPS_PORT: "0.0.0.0", CONSOLE_PORT: "127.0.0.1", ACME_PORT: "127.0.0.1"}


def replace_after_next_read(file, before, after):
    """The next reader of the file gets `before`, and all later ones get `after`. Until then, it is a named pipe."""
    replacement = file.with_suffix(".new")
    replacement.write_text(after)
    file.unlink()
    os.mkfifo(file)

    def serve():
        with file.open("w") as pipe:
            replacement.rename(file)
            pipe.write(before)

    threading.Thread(target=serve, daemon=True).start()


def test_certificate_can_be_renewed_while_it_is_read(server):
    _, old_key = write_certificate(server.dir, "old")
    certificate, key = write_certificate(server.dir, "s3")
    address = f"127.0.0.1:{server.port + 2}"
    server.start()
    server.stop()

    write_overrides(server, f'[s3_tls]\nlisten = "{address}"\ncertificates = [{{ certificate = "{certificate}", key = "{key}" }}]')
    replace_after_next_read(key, old_key.read_text(), key.read_text())
    server.start()
    assert http_request(address, "GET", "/minio/health/live", tls_client(certificate))[0] == 200

    fleet_file = Path(server.dir, "fleet.toml")
    fleet_file.write_text(FLEET_FILE)
    replace_after_next_read(key, old_key.read_text(), key.read_text())
    server.run("apply", "--check", fleet_file)

    key.write_text(old_key.read_text())
    assert "does not match the certificate" in server.fails("apply", "--check", fleet_file)
