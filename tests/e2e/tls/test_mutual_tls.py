"""With mutual TLS, internal listeners require a certificate from the fleet's CA, and tenants need none."""

import os
import socket
import subprocess
from http.client import BadStatusLine
from pathlib import Path
from ssl import SSLError

import pytest
from support.fleet import dev_options, set_table_keys, wait
from support.internal_calls import call_as
from support.processes import http_request, processes, tls_client, wait_until_ready
from support.tools import REPOSITORY, run_tool
from support.traffic import uninterrupted_writes

pytestmark = dev_options("--mutual-tls")

PUBLIC_LISTENERS = {("router", "s3"), ("router", "console"), ("cell", "endpoint")}
# Two on the control plane, one each on the router and the worker, and three on each of six nodes.
INTERNAL_LISTENER_COUNT = 2 + 2 + 3 * 6


def untrusted_clients(fleet, directory):
    """Clients without TLS, without a certificate, and with a certificate from another CA."""
    fleet.run("tls", "authority", "--out", directory)
    fleet.run("tls", "issue", "--authority", directory, "--out", directory, "--name", "other", "--address", "127.0.0.1")
    ca = Path(fleet.data, "tls/ca.crt")
    return [None, tls_client(ca), tls_client(ca, directory / "other.crt", directory / "other.key")]


def test_internal_listeners_accept_only_certificates_from_the_fleets_ca(fleet, account, scratch):
    account.bucket("mutual")
    # The small object is stored in the index, and the large one as chunks on three nodes.
    for size in (1000, 1_000_000):
        account.assert_holds("mutual", account.fill("mutual", 1, size))
    for node in processes(fleet, role="cell"):
        assert node.admin("GET", "status")["cell"] == node.cell

    # The load test must reach the admin API to get this refusal.
    refused = fleet.loadtest("certify", "--cell", account.cell(), "--data", fleet.data, check=False)
    assert "only an empty cell can be certified" in refused.stderr

    clients = untrusted_clients(fleet, scratch / "other-ca")
    internal_listeners = 0
    for process in processes(fleet):
        for listener, address in process.addresses.items():
            print(f"listener {listener} of {process.name}")
            if (process.role, listener) in PUBLIC_LISTENERS:
                http_request(address, "GET", "/livez")
                continue

            internal_listeners += 1
            process.request(listener, "GET", "/livez")
            for tls in clients:
                with pytest.raises((BadStatusLine, ConnectionError, SSLError)):
                    http_request(address, "GET", "/livez", tls)
    assert internal_listeners == INTERNAL_LISTENER_COUNT

    api = fleet.addresses("control-plane-1")["api"]
    fleet.fails("status", "--endpoint", f"http://{api}")
    fleet.run("status", "--endpoint", f"https://{api}")


def test_every_internal_listener_refuses_a_key_that_is_added_to_the_revoked_keys(fleet):
    tls = Path(fleet.data, "tls")
    client = tls_client(tls / "ca.crt", tls / "fleet.crt", tls / "fleet.key")
    addresses = [
        address
        for process in processes(fleet)
        for listener, address in process.addresses.items()
        if (process.role, listener) not in PUBLIC_LISTENERS
    ]

    def is_refused(address):
        try:
            status, _ = http_request(address, "GET", "/livez", client)
        except (BadStatusLine, ConnectionError, SSLError):
            return True
        return status == 403

    assert len(addresses) == INTERNAL_LISTENER_COUNT and not any(map(is_refused, addresses))
    list_key = "openssl x509 -in fleet.crt -pubkey -noout | openssl pkey -pubin -outform der | sha256sum"
    subprocess.run(f"{list_key} >> ca.revoked", shell=True, check=True, cwd=tls)

    wait("all listeners to refuse the key", lambda: all(map(is_refused, addresses)))
    assert "the certificate of" in (message := fleet.fails("status")) and "is revoked" in message


def test_status_reports_the_certificates_of_all_processes(fleet):
    # Workers do not report their certificates.
    expected = sum(process.role != "worker" for process in processes(fleet))

    def complete_report():
        report = fleet.json("status").get("tls")
        return report and report["processes"] == expected and report["unknown"] == [] and report

    assert wait("all processes to report", complete_report)["expiring"] == []


def test_machine_on_aws_gets_a_certificate_only_for_its_own_role_and_address(fleet, scratch):
    authority, config = scratch / "ca", scratch / "etc"
    fleet.run("tls", "authority", "--out", authority)
    (scratch / "authority.pem").write_text((authority / "ca.crt").read_text() + (authority / "ca.key").read_text())
    with Path(fleet.data, "tls/ca.crt").open("a") as trusted:
        trusted.write((authority / "ca.crt").read_text())
    config.mkdir()
    (config / "config.toml").touch()
    (config / "admin.token").write_text(Path(fleet.data, "cells/c1/admin.token").read_text())
    (scratch / "router.token").write_text(os.urandom(32).hex())

    [control_plane] = processes(fleet, role="control-plane")
    with socket.create_server(("127.0.0.1", 0)) as free:
        listen = f"127.0.0.1:{free.getsockname()[1]}"
    section = {"listen": listen, "authority_file": f"{scratch}/authority.pem", "router_token_file": f"{scratch}/router.token"}
    fleet.control_plane("stop")
    control_plane.config_file.write_text(set_table_keys(control_plane.config_file.read_text(), "enrolment", section))
    fleet.control_plane("start")
    wait_until_ready([control_plane])

    script = REPOSITORY / "terraform/modules/machine/request-certificate.sh"
    path = {"PATH": f"{fleet.programs}:{os.environ['PATH']}"}
    run_tool("bash", script, "node.c1", "admin.token", "127.0.0.1", config, listen, home=scratch, env=path)
    assert "PRIVATE KEY" not in (config / "ca.pem").read_text()
    node = tls_client(Path(fleet.data, "tls/ca.crt"), config / "tls.pem")
    for cell, status in {"c1": 200, "c2": 403}.items():
        assert call_as(node, control_plane.addresses["api"], "POST", "/v1/delegations", {"cell": cell, "accounts": []}) == status

    def request(role, token_file=config / "admin.token", address="127.0.0.1"):
        options = ["--role", role, "--role-token-file", token_file, "--address", address, "--from", listen]
        return fleet.run("tls", "request", *options, "--out", scratch / "out", check=False).output

    for role in ("node.c2", "router", "worker"):
        assert f"the token is not that of the role {role}" in request(role)
    assert "cannot be requested" in request("control-plane")
    assert "cannot request a certificate for 127.0.0.2" in request("node.c1", address="127.0.0.2")
    assert not (scratch / "out").exists()
    assert "Wrote" in request("router", scratch / "router.token")

    fleet.nodes("kill", "c1")
    wait("the write-off", lambda: fleet.run("cell", "write-off", "c1", "--yes"))
    assert "was written off" in request("node.c1")


def test_tokens_and_cell_key_are_replaced_by_editing_their_files(fleet, account):
    """Follows "Fleets that you configure yourself" in docs/operators/secrets.md."""
    account.bucket("kept")
    bodies = account.fill("kept", 2)
    cell = account.cell()
    node = next(node for node in processes(fleet, role="cell") if node.cell == cell)
    [key_file] = Path(fleet.data).rglob(f"{cell}/cell.key")
    tls = Path(fleet.data, "tls")
    operator = tls_client(tls / "ca.crt", tls / "fleet.crt", tls / "fleet.key")
    addresses = [process.addresses.get("admin") or process.addresses["api"] for process in processes(fleet)]

    def write(file, *lines):
        file.with_suffix(".new").write_text("\n".join(lines))
        file.with_suffix(".new").chmod(0o600)
        file.with_suffix(".new").replace(file)
        for address in addresses:
            assert http_request(address, "POST", "/reload", operator)[0] < 300

    old_admin_token = key_file.with_name("admin.token").read_text().strip()
    with uninterrupted_writes(account):
        for file in (key_file.with_name("admin.token"), key_file.with_name("peer.token"), Path(fleet.data, "peer.token")):
            old, new = file.read_text().strip(), os.urandom(32).hex()
            for lines in ((old, new), (new, old), (new,)):
                write(file, *lines)

        old, new = key_file.read_text().strip(), os.urandom(32).hex()
        write(key_file, old, new, old)
        write(key_file, new, old)
        fleet.run("secret", "rotate", "transfer-keys")

    assert call_as(operator, node.addresses["admin"], "GET", "/admin/v1/status", token=old_admin_token) == 401
    fleet.run("account", "move", account.id, "--to", account.other_cell())
    account.assert_holds("kept", bodies)


def test_rotating_all_secrets_fails_if_some_must_be_replaced_by_hand(fleet):
    for options in ([], ["--wait", 0]):
        result = fleet.run("secret", "rotate", "--all", *options, check=False)
        assert result.returncode == 1 and "Not rotated: ca;" in result.stdout, result.output

    rows = {line.split()[0]: line for line in fleet.run("secret", "list").stdout.splitlines() if line}
    assert all(rows[name].split()[1:4] == ["-", "by", "hand"] for name in ("ca", "cell-keys", "internal-tokens", "admin-token"))
