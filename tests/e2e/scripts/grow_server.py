"""Grows a standalone server into three hosts while a client writes, and then reads everything from those hosts.
On the way, an outdated copy of the server is started, and the server loses its control plane data.

Usage: grow_server.py PROGRAMS DIRECTORY. Run it as root in new mount, network and process namespaces, which also end the
processes that it starts. Each machine is a network namespace on one bridge.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from support.fleet import (
    DEADLINE_SECONDS,
    Account,
    CommandFailed,
    compliance,
    read,
    wait,
)
from support.logs import find_logs, last_warnings
from support.standalone import ROOT_PASSWORD, ROOT_USER, ROOT_VARIABLES
from support.tools import REPOSITORY
from support.traffic import repeating

PROGRAMS, DIRECTORY = map(Path, sys.argv[1:])
BLUEPRINT = REPOSITORY / "tests/e2e/package/hosts/modest.toml"
READY_FILE = DIRECTORY / "ready"
NETWORK = "10.91.0"
OBJECT_SIZES = (100, 20_000, 100_000)


def shell(commands):
    subprocess.run(["sh", "-ec", commands], check=True)


class Machine:
    """A machine with its own network. Other machines do not see its files at the path `data`."""

    def __init__(self, name, number, data):
        self.name, self.address, self.data = name, f"{NETWORK}.{number}", data
        self.s3_url = f"http://{self.address}:9000"
        self.disk = DIRECTORY / name
        self.disk.mkdir()
        shell(f"""mkdir -p {data}
                  ip netns add {name}
                  ip link add to-{name} type veth peer name eth0 netns {name}
                  ip link set to-{name} master switch up
                  ip -n {name} address add {self.address}/24 dev eth0
                  ip -n {name} link set eth0 up
                  ip -n {name} link set lo up""")

    def command(self, program, *words):
        mount = f'mount --bind {self.disk} {self.data} && exec "$@"'
        return ["ip", "netns", "exec", self.name, "sh", "-c", mount, "sh", PROGRAMS / program, *map(str, words)]

    def spawn(self, program, *words, variables=None):
        with open(DIRECTORY / f"{self.name}.log", "a") as log:
            return subprocess.Popen(self.command(program, *words), env=os.environ | (variables or {}), stdout=log, stderr=log)

    def run(self, *words):
        """Runs `bulkhead`, and returns its standard output."""
        done = subprocess.run(self.command("bulkhead", "--data", self.data, *words), check=False, capture_output=True, text=True)
        entry = f"{self.name}$ bulkhead {' '.join(map(str, words))}\n{done.stderr}{done.stdout}"
        if done.returncode:
            raise CommandFailed(entry)
        if "--json" not in words:
            print(entry, flush=True)
        return done.stdout

    def json(self, *words):
        return json.loads(self.run(*words, "--json"))

    def refuses(self, reason, *words):
        try:
            outcome = f"succeeded: {self.run(*words)}"
        except CommandFailed as error:
            if reason in str(error):
                return
            outcome = error
        raise AssertionError(f"expected {reason!r} from {words}, but got {outcome}")


class Tenant:
    """The root account with a user, versions and a lock. It remembers every write that was acknowledged."""

    def __init__(self, server):
        account_id = server.json("account", "show", "root")["account_id"]
        self.root = Account(server, {"account_id": account_id, "access_key_id": ROOT_USER, "secret_access_key": ROOT_PASSWORD})
        self.bodies = {}
        self.root.bucket("load")
        self.root.bucket("history", lock=True)

        put = self.root.s3.put_object
        self.versions = {put(Bucket="history", Key="k", Body=body)["VersionId"]: body for body in (b"first", os.urandom(2 << 20))}
        self.locked_version = put(Bucket="history", Key="locked", Body=b"locked", **compliance())["VersionId"]

        iam = self.root.client("iam")
        iam.create_user(UserName="reader")
        iam.attach_user_policy(UserName="reader", PolicyArn="arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess")
        key = iam.create_access_key(UserName="reader")["AccessKey"]
        self.user_key = self.root.key | {"access_key_id": key["AccessKeyId"], "secret_access_key": key["SecretAccessKey"]}

        iam.create_user(UserName="lister")
        statement = {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::load"}
        document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        iam.put_user_policy(UserName="lister", PolicyName="own", PolicyDocument=document)
        key = iam.create_access_key(UserName="lister")["AccessKey"]
        self.lister_key = self.root.key | {
            "access_key_id": key["AccessKeyId"],
            "secret_access_key": key["SecretAccessKey"],
        }

    def write(self):
        key = f"k{len(self.bodies):06}"
        body = os.urandom(OBJECT_SIZES[len(self.bodies) % len(OBJECT_SIZES)])
        self.root.s3.put_object(Bucket="load", Key=key, Body=body)
        self.bodies[key] = body

    def write_more(self):
        """Waits until the running load has written a few more objects."""
        count = len(self.bodies)
        wait("further writes", lambda: len(self.bodies) > count + 10)

    def assert_complete(self, host, keys):
        root = self.root.on(host)
        root.assert_holds("load", {key: self.bodies[key] for key in keys})
        pages = root.s3.get_paginator("list_objects_v2").paginate(Bucket="load")
        assert [entry["Key"] for page in pages for entry in page["Contents"]] == list(self.bodies)

        user = Account(host, self.user_key)
        for version, body in self.versions.items():
            assert read(user.s3, "history", "k", VersionId=version) == body
        assert_denied(user.s3, "put_object", Bucket="load", Key="forbidden")
        assert_denied(root.s3, "delete_object", Bucket="history", Key="locked", VersionId=self.locked_version)

    def assert_minio_conventions(self, host, new_bucket):
        lister = Account(host, self.lister_key)
        assert [bucket["Name"] for bucket in lister.s3.list_buckets()["Buckets"]] == ["load"]

        s3 = self.root.on(host).s3
        assert [rule["ID"] for rule in s3.get_bucket_cors(Bucket=new_bucket)["CORSRules"]] == ["any-origin"]
        resource = f"arn:aws:s3:::{new_bucket}/*"
        public = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": resource}
        s3.put_bucket_policy(Bucket=new_bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [public]}))


def assert_denied(s3, call, **arguments):
    try:
        status = getattr(s3, call)(**arguments)["ResponseMetadata"]["HTTPStatusCode"]
    except s3.exceptions.ClientError as error:
        status = error.response["ResponseMetadata"]["HTTPStatusCode"]
    assert status == 403, f"{call}: {status}"


def spawn_server(server, *options):
    READY_FILE.unlink(missing_ok=True)
    options += ("--address", f"{server.address}:9000", "--ready-file", READY_FILE)
    return server.spawn("bulkhead", "server", server.data, *options, variables=ROOT_VARIABLES)


def start_server(server, *options):
    process = spawn_server(server, *options)
    wait("the server to be ready", lambda: READY_FILE.exists() or process.poll() is not None)
    assert process.poll() is None
    return process


def stop_server(process):
    process.terminate()
    assert process.wait() == 0


def assert_outdated_copy_stops(server, copy):
    """Starts a copy from before the first invitation at the server's address."""
    current_disk, server.disk = server.disk, copy
    log = DIRECTORY / "server.log"

    def assert_stops(process):
        """Returns what the copy has logged."""
        assert process.wait(DEADLINE_SECONDS) != 0
        output = log.read_text()[log_length:]
        assert "directory is an outdated copy" in output, output
        return output

    log_length = len(log.read_text())
    assert "Bulkhead is ready" not in assert_stops(spawn_server(server, "--fleet-address", server.address))

    # Without a network, the copy cannot know. It stops once the hosts reach it.
    log_length = len(log.read_text())
    shell("ip link set to-server nomaster")
    process = start_server(server, "--fleet-address", server.address)
    shell("ip link set to-server master switch")
    assert_stops(process)
    server.disk = current_disk


def lose_control_plane_data(server, earlier_copy):
    """Also takes the saved desired state back to before the takeover, as if no report had been answered since."""
    shutil.rmtree(server.disk / "control-plane")
    shutil.copy(earlier_copy / "orders.json", server.disk)
    server.refuses("has moved", "control-plane", "recover", "--from-cells")


def start_backups(server):
    """Backs up to a directory that all machines share. The key is in the server's data directory."""
    (DIRECTORY / "backups").mkdir()
    fleet_file = DIRECTORY / "fleet.toml"
    fleet_file.write_text(f'[backups]\ntarget = "{DIRECTORY}/backups"\ndrill_days = 0\n')
    server.run("apply", fleet_file)


def join(server, host):
    invitation = server.run("host", "invite", "--az", host.name, "--control-plane", "--router")
    options = shlex.split(invitation.partition("bulkhead host join")[2])
    host.run("host", "join", *options, "--name", host.name)
    host.spawn("bulkhead-host", "--data", host.data, "--overrides", DIRECTORY / "host.d")


def wait_until_settled(hosts):
    """Waits until the fleet consists of these hosts, and none of them has a restart ahead."""
    addresses = [host.address for host in hosts]

    def is_settled():
        listed = hosts[0].json("host", "list")
        return all(host["state"] == "serving" and host["report"]["control_plane"] == addresses for host in listed)

    wait("the hosts to restart without the server", is_settled)


def grow(server, hosts):
    process = start_server(server)
    tenant = Tenant(server)
    start_backups(server)
    server.refuses("--fleet-address", "host", "invite", "--az", "a")
    stop_server(process)
    copy = DIRECTORY / "copy"
    shell(f"cp -a {server.disk} {copy}")

    process = start_server(server, "--fleet-address", server.address)
    name = server.json("host", "list")[0]["name"]
    with repeating(tenant.write):
        server.refuses("only copy", "host", "remove", name, "--yes")
        server.refuses("is a standalone server", "host", "drain", name)
        server.refuses("three hosts", "cell", "replace", "standalone", "--blueprint", "fit", "--yes")
        server.refuses("newer program", "rollout", "start", "--build", PROGRAMS / "bulkhead")
        for host in hosts:
            join(server, host)

        # A fitted cell would have to reach rates that these machines, which share their cores, cannot promise.
        assert "cell c1" in server.run("cell", "replace", "standalone", "--blueprint", "fit", "--dry-run")
        wait("the server to stop voting", lambda: 1 not in hosts[0].json("status")["nodes"])
        tenant.root.bucket("after-the-takeover")
        tenant.write_more()

    stop_server(process)
    assert_outdated_copy_stops(server, copy)
    lose_control_plane_data(server, copy)
    process = start_server(server)
    assert not (server.disk / "control-plane").exists()

    with repeating(tenant.write):
        tenant.write_more()
        assert server.json("account", "show", "root")["cell"] == "standalone"
        hosts[0].run("cell", "replace", "standalone", "--blueprint", BLUEPRINT, "--yes")
        assert hosts[0].json("account", "show", "root")["cell"] == "c1"

        # The server has no cell, but still serves clients and assigns bucket names.
        tenant.root.bucket("after-the-move")
        tenant.write_more()
        tenant.root = tenant.root.on(hosts[0])
        tenant.write_more()

    hosts[0].run("host", "remove", name, "--yes")
    wait("the server to stop serving", lambda: not READY_FILE.exists())
    process.kill()
    wait_until_settled(hosts)

    for position, host in enumerate(hosts):
        tenant.assert_complete(host, list(tenant.bodies)[position :: len(hosts)])
    tenant.root.bucket("without-the-server")
    tenant.assert_minio_conventions(hosts[0], "without-the-server")
    # This reads the backup key, which must now be the hosts' own copy.
    hosts[0].run("recovery-file", "save", DIRECTORY / "recovery.toml")


def main():
    shell(f"""mount -t tmpfs tmpfs /run
              [ ! -e /etc/machine-id ] || mount --bind /dev/null /etc/machine-id
              ip link set lo up
              ip link add switch type bridge
              ip address add {NETWORK}.100/24 dev switch
              ip link set switch up""")
    server = Machine("server", 9, "/run/server")
    hosts = [Machine(name, number, "/run/host") for number, name in enumerate("abc", 1)]
    try:
        grow(server, hosts)
    except BaseException:
        for log in find_logs(DIRECTORY):
            print(log, *last_warnings(log), sep="\n  ")
        raise


if __name__ == "__main__":
    main()
