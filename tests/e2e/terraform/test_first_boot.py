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
import tomllib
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
from support.processes import http_request, processes, wait_until_ready
from support.terraform import forget_provider_hash, plugin_option
from support.tools import REPOSITORY, require, run_tool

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
    run_tool("terraform", "init", plugin_option(), home=directory, cwd=directory, env=env)
    forget_provider_hash(directory)
    evaluate = "terraform console <<<'jsonencode(local.scripts)' >scripts.json"
    run_tool("bash", "-c", evaluate, home=directory, cwd=directory, env=env)
    return json.loads(json.loads((directory / "scripts.json").read_text()))


class Instance:
    def __init__(self, root, script, env):
        self.root, self.env, self.etc = root, env, root / "etc/bulkhead"
        for name in ("etc/bulkhead/fleet", "etc/systemd/system", "usr/local/sbin", "var/lib/bulkhead/data"):
            (root / name).mkdir(parents=True)

        steps = script[script.index("# Secrets come from") :].replace("169.254.169.254", "metadata")
        steps = self.relocate(steps).replace("bulkhead:bulkhead", str(os.getuid()))
        self.run("bash", "-c", STAND_INS + steps)
        for name in ("config.toml", "operator.env"):
            if (self.etc / name).exists():
                self.edit(name, self.relocate)
        self.start_unit("certificate")

    def relocate(self, text):
        return re.sub(r"/(etc|usr/local|var/lib)/", lambda found: f"{self.root}{found[0]}", text)

    def edit(self, name, change):
        path = self.etc / name
        path.chmod(0o600)
        path.write_text(change(path.read_text()))

    def run(self, *command):
        return run_tool(*command, home=self.root, env=self.env)

    def start_unit(self, name):
        unit = (self.root / f"etc/systemd/system/bulkhead-{name}.service").read_text()
        command = shlex.split(re.search(r"ExecStart=(.*)", unit)[1])
        return self.run("bash", "-c", STAND_INS + 'exec "$@"', "-", *command)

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


def issue_certificates(fleet, instance, listen):
    """Lets the local control plane issue certificates with the files of a control-plane instance."""
    [control_plane] = processes(fleet, role="control-plane")
    config = tomllib.loads((instance.etc / "config.toml").read_text())
    fleet.control_plane("stop")
    text = set_table_keys(control_plane.config_file.read_text(), "enrolment", config["enrolment"] | {"listen": listen})
    control_plane.config_file.write_text(text)
    fleet.control_plane("start")
    wait_until_ready([control_plane])


@contextlib.contextmanager
def running_router(instance):
    """Yields the address that replaces each port of the configuration."""
    addresses = dict(zip((9000, 9001, 9009, 9443), free_addresses(4), strict=True))
    instance.edit("config.toml", lambda text: re.sub(r"127\.0\.0\.1:(9\d{3})\b", lambda at: addresses[int(at[1])], text))

    def is_ready():
        assert router.poll() is None, "the router exited"
        with contextlib.suppress(OSError):
            return health_check(addresses[9443]) == 403 and health_check(addresses[9009]) == 200

    with subprocess.Popen(["bulkhead-router", "--config", instance.etc / "config.toml"], env=instance.env) as router:
        try:
            wait("the load balancer's health checks to pass", is_ready)
            yield addresses
        finally:
            router.kill()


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


@dev_options("--mutual-tls", "--one-cell")
def test_fleet_file_sets_up_backups_the_console_and_a_bucket_that_requires_tls(fleet, server, scratch):
    require("terraform")
    store = server.root()
    store.bucket("backups")
    write_secrets(scratch / "secrets", fleet, store)
    env = {"PATH": f"{fleet.programs}:{os.environ['PATH']}", "SECRETS": str(scratch / "secrets")}
    api = fleet.addresses("control-plane-1")["api"]
    [enrolment] = free_addresses(1)
    scripts = render_scripts(scratch / "terraform", server.s3_url, {"api": [api], "enrolment": [enrolment]})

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
