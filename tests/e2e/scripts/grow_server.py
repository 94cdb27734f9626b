"""Grows a standalone server into three hosts while a client writes, and then reads everything from those hosts.
On the way, an outdated copy of the server is started, and the server loses its control plane data.

Usage: grow_server.py PROGRAMS DIRECTORY. See support/machines.py.
"""

import json
import os
import shutil

from support.fleet import DEADLINE_SECONDS, Account, compliance, read, wait
from support.machines import (
    BLUEPRINT,
    DIRECTORY,
    PROGRAMS,
    Machine,
    network,
    shell,
    wait_until_settled,
)
from support.standalone import ROOT_PASSWORD, ROOT_USER, ROOT_VARIABLES
from support.traffic import repeating

READY_FILE = DIRECTORY / "ready"
OBJECT_SIZES = (100, 20_000, 100_000)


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


def spawn_server(server, *options, variables=ROOT_VARIABLES):
    READY_FILE.unlink(missing_ok=True)
    options += ("--address", f"{server.address}:9000", "--ready-file", READY_FILE)
    return server.spawn("bulkhead", "server", server.data, *options, variables=variables)


def start_server(server, *options, variables=ROOT_VARIABLES):
    process = spawn_server(server, *options, variables=variables)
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


def change_root_password(server, root, old, new):
    """Starts the server with a new password, and returns its process."""
    process = start_server(server, variables=ROOT_VARIABLES | {"MINIO_ROOT_PASSWORD": new})
    wait("the new root password", Account(server, root.key | {"secret_access_key": new}).s3.list_buckets)
    assert_denied(Account(server, root.key | {"secret_access_key": old}).s3, "list_buckets")
    return process


def start_backups(server):
    """Backs up to a directory that all machines share. The key is in the server's data directory."""
    (DIRECTORY / "backups").mkdir()
    fleet_file = DIRECTORY / "fleet.toml"
    fleet_file.write_text(f'[backups]\ntarget = "{DIRECTORY}/backups"\ndrill_days = 0\n')
    server.run("apply", fleet_file)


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
            host.join(server.run("host", "invite", "--az", host.name, "--control-plane", "--router"))

        # A fitted cell would have to reach rates that these machines, which share their cores, cannot promise.
        assert "cell c1" in server.run("cell", "replace", "standalone", "--blueprint", "fit", "--dry-run")
        wait("the server to stop voting", lambda: 1 not in hosts[0].json("status")["nodes"])
        tenant.root.bucket("after-the-takeover")
        tenant.write_more()

    stop_server(process)
    assert_outdated_copy_stops(server, copy)
    lose_control_plane_data(server, copy)
    stop_server(change_root_password(server, tenant.root, ROOT_PASSWORD, "another-password"))
    process = change_root_password(server, tenant.root, "another-password", ROOT_PASSWORD)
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
    assert hosts[0].json("secret", "list")["is_backup_key_unsaved"]
    hosts[0].run("recovery-file", "save", DIRECTORY / "recovery.toml")
    assert not hosts[0].json("secret", "list")["is_backup_key_unsaved"]


def main():
    with network():
        server = Machine("server", 9, "/run/server")
        grow(server, [Machine(name, number, "/run/host") for number, name in enumerate("abc", 1)])


if __name__ == "__main__":
    main()
