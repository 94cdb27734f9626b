"""Runs the part of the first-boot scripts that configures an instance, and then the programs with that configuration.

Each instance is a directory, and shell functions stand in for AWS and systemd. The control plane and the cell are
those of a local fleet. The test's clients connect to the router as the load balancer does.
"""

import contextlib
import json
import os
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import threading
import tomllib
from http.client import HTTPSConnection
from pathlib import Path

import botocore.config
from support.fleet import (
    DEADLINE_SECONDS,
    dev_options,
    new_client,
    read,
    set_table_keys,
    wait,
)
from support.processes import http_request, processes, tls_client, wait_until_ready
from support.terraform import MODULE_PLUGINS, forget_provider_hash, plugin_option
from support.tools import REPOSITORY, require, run_tool

SUPERVISOR_DIR = "var/lib/bulkhead-supervisor"
STAND_INS = """
set -euo pipefail
aws() { cat "$SECRETS/${6##*:}"; }
curl() { echo 127.0.0.1; }
systemctl() { :; }
export -f aws
start=unused
"""


def free_addresses(count):
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{free.getsockname()[1]}" for free in sockets]


def render_scripts(directory, target, control_plane):
    shutil.copytree(REPOSITORY / "terraform/modules", directory / "modules")
    shutil.copytree(REPOSITORY / "terraform/tests/fleet-files", directory / "fleet-files")
    shutil.copy(Path(__file__).with_name("first_boot.tf"), directory)
    fleet_file = directory / "fleet-files/fleet.toml"
    fleet_file.write_text(fleet_file.read_text().replace("https://backups.example.org", target))

    env = {"CHECKPOINT_DISABLE": "1", "TF_VAR_control_plane": json.dumps(control_plane)}
    run_tool("terraform", "init", plugin_option(MODULE_PLUGINS), home=directory, cwd=directory, env=env)
    forget_provider_hash(directory)
    evaluate = "terraform console <<<'jsonencode(local.scripts)' >scripts.json"
    run_tool("bash", "-c", evaluate, home=directory, cwd=directory, env=env)
    return json.loads(json.loads((directory / "scripts.json").read_text()))


class Instance:
    def __init__(self, root, script, env):
        self.root, self.env, self.etc = root, env, root / "etc/bulkhead"
        for name in ("etc/bulkhead/fleet", "etc/systemd/system", "usr/local/sbin", "var/lib/bulkhead/data", SUPERVISOR_DIR):
            (root / name).mkdir(parents=True)

        steps = script[script.index("# The configuration.") :].replace("169.254.169.254", "metadata")
        steps = self.relocate(steps).replace("bulkhead:bulkhead", str(os.getuid()))
        self.run("bash", "-c", STAND_INS + steps)
        for name in ("config.toml", "operator.env"):
            if (self.etc / name).exists():
                self.edit(name, self.relocate)
        self.start_unit("secrets")
        self.start_unit("certificate")

    def relocate(self, text):
        return re.sub(r"/(etc|usr/local|var/lib)/", lambda found: f"{self.root}{found[0]}", text)

    def edit(self, name, change):
        path = self.etc / name
        path.chmod(0o600)
        path.write_text(change(path.read_text()))

    def run(self, *command, **options):
        return run_tool(*command, home=self.root, env=self.env, **options)

    def start_unit(self, name, **options):
        unit = (self.root / f"etc/systemd/system/bulkhead-{name}.service").read_text()
        command = shlex.split(re.search(r"ExecStart=(.*)", unit)[1])
        return self.run("bash", "-c", STAND_INS + 'exec "$@"', "-", *command, **options)

    def fleet_files(self):
        return sorted(path.name for path in (self.etc / "fleet").iterdir())


def add_authority(fleet, directory):
    """Creates a second CA that the fleet trusts, and returns the secret that instances get."""
    fleet.run("tls", "authority", "--out", directory)
    trusted = Path(fleet.data, "tls/ca.crt")
    old, new = trusted.read_text(), (directory / "ca.crt").read_text()
    with trusted.open("a") as file:
        file.write(new)
    return new + (directory / "ca.key").read_text() + old


def write_secrets(directory, fleet, store):
    [control_plane] = processes(fleet, role="control-plane")
    random = ("router_token", "peer_token", "certify_key", "backup.key", "sso.secret")
    secrets = {name: os.urandom(32).hex() for name in random} | {
        "admin_token": Path(control_plane.config()["token_file"]).read_text(),
        "worker_token": Path(fleet.data, "worker.token").read_text(),
        "authority": add_authority(fleet, directory.with_name("ca")),
        "backup.credentials": f"{store.key['access_key_id']}\n{store.key['secret_access_key']}\n",
    }
    directory.mkdir()
    for name, value in secrets.items():
        (directory / name).write_text(value)


def serve_supervisors(fleet, config_text):
    """Returns the control plane's configuration with the Terraform provisioner, which the test never makes run."""
    local = tomllib.loads(config_text)["provision"]["local"]
    terraform = {key: local[key] for key in ("dir", "binaries", "region")} | {
        "modules": f"{fleet.data}/modules",
        "admin_token": ["cat", f"{local['dir']}/{{cell}}/admin.token"],
        "supervisor_dir": f"{fleet.data}/supervisor",
    }
    tables = [table for table in re.split(r"\n(?=\[)", config_text) if not table.startswith("[provision")]
    return set_table_keys("\n".join(tables), "provision.terraform", terraform)


def issue_certificates(fleet, instance, listen, has_supervisors=False):
    """Lets the local control plane issue certificates with the files of a control-plane instance."""
    [control_plane] = processes(fleet, role="control-plane")
    config = tomllib.loads((instance.etc / "config.toml").read_text())
    fleet.control_plane("stop")
    text = set_table_keys(control_plane.config_file.read_text(), "enrolment", config["enrolment"] | {"listen": listen})
    control_plane.config_file.write_text(serve_supervisors(fleet, text) if has_supervisors else text)
    fleet.run("node", "start", "--wait=0", "control-plane-1")
    wait_until_ready([control_plane])


@contextlib.contextmanager
def running_router(instance, command=("bulkhead-router", "--config")):
    """Yields the address that replaces each port of the configuration."""
    addresses = dict(zip((9000, 9001, 9009, 9443), free_addresses(4), strict=True))
    instance.edit("config.toml", lambda text: re.sub(r"127\.0\.0\.1:(9\d{3})\b", lambda at: addresses[int(at[1])], text))

    def is_ready():
        assert router.poll() is None, "the router exited"
        with contextlib.suppress(OSError):
            return health_check(addresses[9443]) == 403 and health_check(addresses[9009]) == 200

    with subprocess.Popen([*command, instance.etc / "config.toml"], env=instance.env) as router:
        try:
            wait("the load balancer's health checks to pass", is_ready)
            yield addresses
        finally:
            router.terminate()


def unverified_tls():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def health_check(address):
    return http_request(address, "GET", "/", unverified_tls())[0]


def s3_client(url, instance, apply_output):
    key_id, secret = (re.search(rf"(?m)^{name}:? +(\S+)", apply_output)[1] for name in ("access key id", "secret access key"))
    keys = {"aws_access_key_id": key_id, "aws_secret_access_key": secret}
    config = botocore.config.Config(s3={"addressing_style": "path"})
    return new_client("s3", endpoint_url=url, verify=str(instance.etc / "ca.pem"), config=config, **keys)


def prepare(fleet, server, scratch, store):
    """Returns the first-boot scripts, their environment, and the control plane's addresses in them."""
    require("terraform")
    write_secrets(scratch / "secrets", fleet, store)
    env = {"PATH": f"{fleet.programs}:{os.environ['PATH']}", "SECRETS": str(scratch / "secrets")}
    api = fleet.addresses("control-plane-1")["api"]
    [enrolment] = free_addresses(1)
    scripts = render_scripts(scratch / "terraform", server.s3_url, {"api": [api], "enrolment": [enrolment]})
    return scripts, env, api, enrolment


@dev_options("--mutual-tls", "--one-cell")
def test_fleet_file_sets_up_backups_the_console_and_a_bucket_that_requires_tls(fleet, server, scratch):
    store = server.root()
    store.bucket("backups")
    scripts, env, api, enrolment = prepare(fleet, server, scratch, store)

    fleet_file = shutil.copytree(scratch / "terraform/fleet-files", scratch / "checked") / "fleet.toml"
    shutil.copytree(scratch / "secrets", fleet_file.parent, dirs_exist_ok=True)
    fleet.run("apply", "--check", fleet_file)
    fleet_file.write_text(fleet_file.read_text().replace("operator_networks", "operator_network"))
    assert "operator_network`" in fleet.run("apply", "--check", fleet_file, check=False).stderr

    control = Instance(scratch / "control", scripts["control"], env)
    control.run(f"{fleet.programs}/bulkhead-control-plane", "--config", control.etc / "config.toml", "--check")
    config = tomllib.loads((control.etc / "config.toml").read_text())
    assert (config["endpoint_url"], config["sso"]["roles"]) == ("https://s3.example.org", {"storage-admins": "admin"})
    issue_certificates(fleet, control, enrolment)

    router = Instance(scratch / "router", scripts["router"], env)
    worker = Instance(scratch / "worker", scripts["worker"], env)
    assert (router.fleet_files(), worker.fleet_files()) == (["sso.secret"], ["backup.credentials"])
    assert control.fleet_files() == ["backup.credentials", "backup.key", "fleet.toml", "require-tls.json"]

    control.edit("operator.env", lambda text: re.sub(r"https://.*", f"https://{api}", text))
    log = control.start_unit("apply")
    output = (control.root / "var/lib/bulkhead/applied").read_text()
    assert "secret access key" not in log.stdout + log.stderr
    fleet.run("backup", "start", "team-a", "--wait", DEADLINE_SECONDS)
    assert store.s3.list_objects_v2(Bucket="backups", Prefix="fleet/")["KeyCount"] > 0

    with running_router(router) as addresses:
        secure = s3_client(f"https://{addresses[9443]}", router, output)
        plain = s3_client(f"http://{addresses[9000]}", router, output)
        wait("the bucket", lambda: secure.put_object(Bucket="records", Key="a", Body=b"record"))
        assert (read(secure, "records", "a"), read(plain, "records", "a")) == (b"record", "AccessDenied")

        headers = {"Host": "s3.example.org:8443"}
        status, text = http_request(addresses[9009], "GET", "/api/config", unverified_tls(), headers=headers)
        assert status == 200 and "Operator SSO" in text and '"https://s3.example.org"' in text, text


@contextlib.contextmanager
def connecting_from(source, target):
    """Yields an address that passes connections on to `target`, which sees them come from the address `source`."""
    host, port = target.split(":")

    def copy(reader, writer):
        with contextlib.suppress(OSError):
            while data := reader.recv(65536):
                writer.sendall(data)
            writer.shutdown(socket.SHUT_WR)

    def serve():
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as client, socket.create_connection((host, port), source_address=(source, 0)) as server:
                    request = threading.Thread(target=copy, args=(client, server), daemon=True)
                    request.start()
                    copy(server, client)
                    request.join()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        listener.shutdown(socket.SHUT_RDWR)


def is_served(connection):
    with contextlib.suppress(OSError):
        connection.request("GET", "/livez")
        return connection.getresponse().read() is not None
    return False


def check_revocation(fleet, router, request_certificate):
    worker_pem, _ = request_certificate("worker", "worker_token", "127.0.0.2")
    supervisor = ("bulkhead-host", "--data", router.root / SUPERVISOR_DIR, "--supervise")
    with running_router(router, supervisor) as addresses:

        def connect(pem):
            return HTTPSConnection(addresses[9001], context=tls_client(router.etc / "ca.pem", pem), timeout=DEADLINE_SECONDS)

        open_connection = connect(worker_pem)
        assert is_served(open_connection)
        assert "nothing was revoked" in fleet.run("tls", "revoke", "127.0.0.3", "--yes", check=False).output

        # The processes of the local fleet have no supervisors.
        result = fleet.run("tls", "revoke", "127.0.0.2", "--yes", check=False)
        assert result.returncode == 1 and "c1-1" in result.stdout and "router" not in result.stdout, result.output
        assert (router.etc / "ca.revoked").is_symlink() and (router.etc / "ca.revoked").read_text()
        wait("the open connection to be closed", lambda: not is_served(open_connection))
        assert not is_served(connect(worker_pem)) and is_served(connect(router.etc / "tls.pem"))

    for role in ("worker", "router"):
        assert "is revoked" in request_certificate(role, f"{role}_token", "127.0.0.2")[1]
    assert "has no node at 127.0.0.3" in request_certificate("node.c1", Path(fleet.data, "cells/c1/admin.token"), "127.0.0.3")[1]


def check_rotation(control, router, secrets, request_certificate):
    def store(name, *lines):
        (secrets / name).write_text("\n".join(lines))

    def key_of_router():
        return (router.etc / "tls.pem").read_text().partition("END CERTIFICATE")[2]

    key = key_of_router()
    old, new = (secrets / "router_token").read_text(), os.urandom(32).hex()
    for lines in ((old, new), (new, old), (new,)):
        store("router_token", *lines)
        for instance in (control, router):
            instance.start_unit("secrets")
            router.start_unit("certificate")
    assert key_of_router() == key
    store("stolen_token", old)
    assert "the token is not that of the role" in request_certificate("router", "stolen_token", "127.0.0.3")[1]

    old, new = (secrets / "backup.key").read_text(), os.urandom(32).hex()
    store("backup.key", new, old)
    control.start_unit("secrets")
    store("backup.key", new)
    assert "lacks one of its keys" in control.start_unit("secrets", check=False).stderr
    (secrets / "backup.key").unlink()
    assert control.start_unit("secrets", check=False).returncode != 0
    assert (control.etc / "fleet/backup.key").read_text().split() == [new, old]


@dev_options("--mutual-tls", "--one-cell")
def test_stolen_instance_is_revoked_and_secrets_are_replaced(fleet, server, scratch):
    """Follows "A machine was stolen" in docs/reference/aws.md."""
    scripts, env, _, enrolment = prepare(fleet, server, scratch, server.root())
    control = Instance(scratch / "control", scripts["control"], env)
    issue_certificates(fleet, control, enrolment, has_supervisors=True)
    router = Instance(scratch / "router", scripts["router"], env)

    def request_certificate(role, token, address):
        out = scratch / os.urandom(4).hex()
        with connecting_from(address, enrolment) as forwarder:
            options = ["--role", role, "--role-token-file", scratch / "secrets" / token, "--address", address]
            return out / "tls.pem", fleet.run("tls", "request", *options, "--from", forwarder, "--out", out, check=False).output

    check_revocation(fleet, router, request_certificate)
    check_rotation(control, router, scratch / "secrets", request_certificate)
