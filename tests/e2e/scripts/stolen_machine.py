"""Steals a machine from a fleet of six hosts, and follows the runbook while clients that never retry keep writing.

Usage: stolen_machine.py PROGRAMS DIRECTORY. See support/machines.py.

The hosts a, b and c run the control plane and c2, and a runs the router. The hosts d, e and f run c1.
"""

import os
import re
import shutil
import signal
from contextlib import suppress
from http.client import HTTPException

from support.fleet import DEADLINE_SECONDS, Account, moment, read, wait
from support.internal_calls import MACHINE_CALL, call_as, check_table
from support.machines import BLUEPRINT, DIRECTORY, Machine, network, wait_until_settled
from support.policies import allow, policy
from support.processes import http_request, tls_client
from support.tools import REPOSITORY
from support.traffic import OK, Writer, repeating

RUNBOOK = (REPOSITORY / "docs/operators" / "secrets.md").read_text().split("## A machine was stolen\n")[1].split("\n## ")[0]
SECRET_FILES = ["admin.token", "peer.token", "fleet.key", "tls/ca.key", "host-worker.token", "fleet.d/backup.key"]
NODE_SECRET_FILES = ["admin.token", "peer.token", "cell.key"]
RECOVERY_FILE = DIRECTORY / "recovery.toml"


def first_line(file):
    return file.read_text().splitlines()[0]


def client_of(directory, role=None):
    """A TLS client with a certificate from a host's directory."""
    tls = directory / "tls"
    return tls_client(tls / "ca.crt", tls / (f"fleet.{role}.crt" if role else "fleet.crt"), tls / "fleet.key")


def process_on(host, role):
    return next(process for process in host.json("node", "list") if process["role"] == role)


def node_dir(directory):
    [node] = (directory / "nodes").iterdir()
    return node


def init(hosts):
    first, log = hosts[0], DIRECTORY / "a.log"
    (DIRECTORY / "backups").mkdir()
    fleet_file = DIRECTORY / "fleet.toml"
    fleet_file.write_text(f'[backups]\ntarget = "{DIRECTORY}/backups"\ndrill_days = 0\n')

    options = ["--address", first.address, "--name", first.name, "--hosts", len(hosts), "--blueprint", BLUEPRINT]
    options += ["--routers", 1, "--file", fleet_file, "--recovery-file", RECOVERY_FILE]
    process = first.spawn("bulkhead", "--data", first.data, "init", *options)
    wait("the first host's files", lambda: "bulkhead-host" in log.read_text() or process.poll() is not None)
    first.start_agent()

    def invitations():
        assert process.poll() is None, log.read_text()
        commands = re.findall("bulkhead host join .*", log.read_text())
        return len(commands) == len(hosts) - 1 and commands

    for host, invitation in zip(hosts[1:], wait("the join commands", invitations), strict=True):
        host.join(invitation)
    assert process.wait() == 0, log.read_text()
    first.run("host", "add-role", first.name, "router")
    for host in hosts[3:]:
        if (host.disk / "tls/fleet.router.crt").exists():
            first.run("host", "remove-role", host.name, "router")
            wait("the router's certificate to be deleted", lambda host=host: not (host.disk / "tls/fleet.router.crt").exists())
    first.run("cell", "stamp", "--name", "c2", "--blueprint", BLUEPRINT)


def create_account(admin, name, cell):
    other_cell = "c2" if cell == "c1" else "c1"
    admin.run("cell", "close", other_cell)
    account = Account(admin, admin.json("account", "create", "--name", name, "--email", f"{name}@example.org"))
    admin.run("cell", "open", other_cell)

    wait("the account's key", account.s3.list_buckets)
    account.bucket(name)
    account.bodies = account.fill(name, 2, 100_000)
    assert account.cell() == cell
    return account


def check_internal_calls(control_host, node_host):
    """The table is checked against the node of c1."""
    node = process_on(node_host, "cell")["addresses"]
    ports = {"ControlPlaneApi": 9002, "ControlPlanePeer": 9003, "RouterAdmin": 9001, "WorkerAdmin": 9008}
    listeners = {name: f"{control_host.address}:{port}" for name, port in ports.items()}
    listeners |= {"NodeS3": node["s3"], "NodeAdmin": node["admin"], "NodePeer": node["peer"]}

    clients = {
        "ControlPlane": client_of(control_host.disk),
        "Router": client_of(control_host.disk, "router"),
        "Worker": client_of(control_host.disk, "worker"),
        "OtherNode": client_of(control_host.disk, "node.c2"),
        "Operator": client_of(node_host.disk),
        "Dns": client_of(control_host.disk, "dns"),
    }
    own_node = {"OwnNode": client_of(node_host.disk, "node.c1")}
    count = check_table(listeners, lambda listener: clients | (own_node if listener.startswith("Node") else {}))
    print(f"made {count} internal calls")


def assert_confined(loot, control_host, own, other):
    """Tries every certificate and token of a host of c1 against the account `other` in c2."""
    api = f"{control_host.address}:9002"
    node = process_on(control_host, "cell")["addresses"]
    as_node = client_of(loot, "node.c1")
    assert sorted(file.name for file in (loot / "tls").glob("fleet*.crt")) == ["fleet.crt", "fleet.node.c1.crt"]

    forbidden_calls = [
        (api, "GET", "/v1/routing", None),
        (api, "GET", "/v1/buckets/far", None),
        (api, "GET", f"/v1/accounts/{other.id}", None),
        (api, "POST", f"/v1/accounts/{other.id}/keys", None),
        (api, "POST", "/v1/buckets", {"bucket": "planted", "account": other.id}),
        (api, "POST", "/v1/delegations", {"cell": "c2", "accounts": [other.id]}),
        (api, "POST", "/v1/routing/lookup", {"cell": "c2", "accounts": []}),
        (f"{control_host.address}:9001", "POST", "/v1/routing/lookup", {"cell": "c2", "accounts": []}),
        (node["s3"], "GET", "/far/k0", None),
        (node["admin"], "GET", "/admin/v1/holdings/buckets", None),
        (node["peer"], "POST", "/raft/state", None),
    ]
    tokens = [None, *map(first_line, loot.rglob("*.token"))]
    for tls in (as_node, client_of(loot)):
        for token in tokens:
            for call in forbidden_calls:
                assert call_as(tls, *call, token=token) in (401, 403), call

    assert call_as(as_node, api, "POST", "/v1/delegations", {"cell": "c1", "accounts": [own.id]}) == 200
    assert_relay_cannot_forge_address(as_node, control_host, other)
    for file in filter(lambda file: file.is_file() and file.stat().st_size < 20 << 20, loot.rglob("*")):
        assert other.key["access_key_id"].encode() not in file.read_bytes(), file


def assert_relay_cannot_forge_address(as_node, control_host, other):
    """The node of c1 relays an anonymous request, and claims that it comes from the only address that c2's bucket allows."""
    headers = MACHINE_CALL | {"x-bulkhead-relay-target": "/far/k0", "x-bulkhead-relay-client": "192.0.2.1:1"}

    def relay():
        return http_request(f"{control_host.address}:9001", "GET", "/relay", as_node, headers=headers | {"x-request-id": os.urandom(16).hex()})[0]

    other.s3.delete_public_access_block(Bucket="far")
    public = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::far/*"}
    allowed_address = public | {"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.1"}}}
    others_denied = public | {"Effect": "Deny", "Condition": {"NotIpAddress": {"aws:SourceIp": "192.0.2.1"}}}
    for statements, status in (([public], 200), ([allowed_address], 403), ([public], 200), ([public, others_denied], 403)):
        other.s3.put_bucket_policy(Bucket="far", Policy=policy(*statements))
        wait(f"the status {status} for {statements}", lambda status=status: relay() == status)
    other.s3.delete_bucket_policy(Bucket="far")


def kill_agent(host):
    host.agent.kill()
    host.agent.wait()


def rotate_with_crashes(hosts):
    """Holds the rotation at each step by keeping one agent down, and then kills the control plane and the other agents."""
    admin, (held, next_held) = hosts[0], hosts[-2:]
    kill_agent(held)
    admin.run("secret", "rotate", "--all", "--wait", 0)

    for step in ("accept", "use", "retire"):

        def waits_only_for_held_host(step=step, held=held):
            rotation = admin.json("secret", "list")["rotation"]
            return rotation["step"] == step and [name.split()[1] for name in rotation["waiting_for"]] == [held.name]

        wait(f"the step {step}", waits_only_for_held_host)
        running = [host for host in hosts if host is not held]
        for host in running:
            kill_agent(host)
        for host in hosts[:3]:
            os.kill(process_on(host, "control-plane")["pid"], signal.SIGKILL)
        for host in running:
            host.start_agent()

        wait(f"the step {step} to resume", waits_only_for_held_host)
        if step != "retire":
            # The step can end with this host's last report, but the next one cannot.
            kill_agent(next_held)
        held.start_agent()
        held, next_held = next_held, held

    wait("the end of the rotation", lambda: not admin.json("secret", "list")["rotation"])


def assert_old_credentials_are_refused(old_control_host, control_host):
    old_dir, new_dir = old_control_host, control_host.disk
    node = process_on(control_host, "cell")["addresses"]
    tls = client_of(new_dir)
    calls = [
        ("admin.token", f"{control_host.address}:9002", "GET", "/v1/accounts"),
        ("peer.token", f"{control_host.address}:9003", "POST", "/raft/identity"),
        (node_dir(new_dir).relative_to(new_dir) / "admin.token", node["admin"], "GET", "/admin/v1/status"),
        (node_dir(new_dir).relative_to(new_dir) / "peer.token", node["peer"], "GET", "/summary"),
    ]
    for file, *call in calls:
        assert call_as(tls, *call, token=first_line(old_dir / file)) in (401, 403), file
        assert call_as(tls, *call, token=first_line(new_dir / file)) not in (401, 403), file

    files = [*SECRET_FILES, *(node_dir(new_dir).relative_to(new_dir) / name for name in NODE_SECRET_FILES)]
    for file in files:
        assert (new_dir / file).read_text().split("\nretired")[0] != (old_dir / file).read_text(), file

    old_certificate = tls_client(new_dir / "tls/ca.crt", old_dir / "tls/fleet.crt", old_dir / "tls/fleet.key")
    for address in (f"{control_host.address}:9002", f"{control_host.address}:9001", node["admin"]):
        with suppress(OSError, HTTPException):
            assert call_as(old_certificate, address, "GET", "/livez") is None


def recover_directory(control_hosts, snapshot):
    for host in control_hosts:
        kill_agent(host)
        host.run("node", "stop", "control-plane")
        shutil.rmtree(host.disk / "control-plane")

    first = control_hosts[0]
    first.run("control-plane", "recover", snapshot, "--config", f"{first.data}/control-plane.toml")
    for host in control_hosts:
        host.run("node", "start", "control-plane")
        host.start_agent()
    wait("the recovery", lambda: first.json("control-plane", "recovery")["whole"])
    wait("all nodes to vote again", lambda: len(first.json("status")["nodes"]) == len(control_hosts))
    wait_until_settled(control_hosts)


def is_accepted_as_node(tls, control_host):
    try:
        return call_as(tls, f"{control_host.address}:9002", "POST", "/v1/delegations", {"cell": "c1", "accounts": []}) == 200
    except (OSError, HTTPException):
        return False


def follow_runbook(admin, stolen, successor):
    """Returns the output of each command."""
    thief = client_of(stolen.disk, "node.c1")
    assert is_accepted_as_node(thief, admin)

    words = {"a1": stolen.name, "bulkhead-recovery.toml": RECOVERY_FILE, "team-a": "near"}
    outputs = []
    for command in re.findall(r"^ +sudo bulkhead (.*)", RUNBOOK, re.MULTILINE):
        options = ["--yes"] if command.startswith(("host revoke", "account rekey")) else []
        outputs.append(admin.run(*(words.get(word, word) for word in command.split()), *options))
        if command.startswith("host revoke"):
            wait("the refusal of the stolen certificate", lambda: not is_accepted_as_node(thief, admin))
        if command.startswith("host replace"):
            successor.join(re.search("bulkhead host join .*", outputs[-1])[0])
            wait("the replacement", lambda: stolen.name not in [host["name"] for host in admin.json("host", "list")])
    return outputs


def copy_of(host):
    copy = DIRECTORY / f"copy-of-{host.name}"
    shutil.copytree(host.disk, copy, ignore=shutil.ignore_patterns("builds", "*.extent", "*.sst", "*.log", "*.tmp"))
    return copy


def writes_of(*targets):
    writers = [Writer(account.fleet.s3_url, account.key, path) for account, path in targets]
    wait("the first writes", lambda: all(writer.succeeds() for writer in writers))

    def write():
        for writer in writers:
            assert writer.put() == OK, writer.url

    return repeating(write)


def run(hosts, successor):
    admin, stolen = hosts[0], hosts[3]
    init(hosts)
    near, far = create_account(admin, "near", "c1"), create_account(admin, "far", "c2")
    far.bucket("shared")
    far.s3.put_bucket_policy(Bucket="shared", Policy=policy(allow("s3:*", "arn:aws:s3:::shared/*", Principal={"AWS": near.id})))

    check_internal_calls(admin, stolen)
    assert_confined(copy_of(stolen), admin, near, far)

    admin.run("backup", "start", "far")
    assert admin.json("backup", "list", "far")[0]["points"][0]["chain"].endswith("-signed")
    admin.run("control-plane", "backup", DIRECTORY / "snapshot")
    before_rotation = moment()
    old_control_host = copy_of(admin)
    with writes_of((near, "near/load"), (far, "far/load"), (near, "shared/load")):
        rotate_with_crashes(hosts)
    assert_old_credentials_are_refused(old_control_host, admin)
    assert admin.json("secret", "list")["is_recovery_file_outdated"]

    # A recovery can restart processes, and this fleet has only one router.
    recover_directory(hosts[:3], DIRECTORY / "snapshot")
    assert_old_credentials_are_refused(old_control_host, admin)

    # One backup has the old key, and one the new.
    far.bodies |= far.fill("far", 1, prefix="later")
    admin.run("backup", "start", "far")
    assert len(list((DIRECTORY / "backups" / far.id).glob("*-key*"))) == 1
    for bucket, options in {"from-old": ["--at", before_rotation], "from-new": []}.items():
        far.bucket(bucket)
        admin.run("backup", "restore", "far", "--bucket", "far", "--into", bucket, *options)
        expected = {key: body for key, body in far.bodies.items() if not options or key != "later0"}
        assert (read(far.s3, bucket, "later0") == "NoSuchKey") == bool(options)
        far.assert_holds(bucket, expected)

    with writes_of((far, "far/load")):
        outputs = follow_runbook(admin, stolen, successor)
    assert not admin.json("secret", "list")["is_recovery_file_outdated"]
    assert Writer(admin.s3_url, near.key, "near/load").put() == "403 InvalidAccessKeyId"

    key_id, secret = re.search(rf"{near.key['access_key_id']} +(\S+) +(\S+)", "".join(outputs)).groups()
    Account(admin, near.key | {"access_key_id": key_id, "secret_access_key": secret}).assert_holds("near", near.bodies)
    far.assert_holds("far", far.bodies)

    # A drained host must not delay a rotation.
    admin.run("host", "drain", hosts[4].name)
    admin.run("secret", "rotate", "backup-key", "--wait", DEADLINE_SECONDS)


def main():
    with network():
        *hosts, successor = (Machine(name, number, "/run/host") for number, name in enumerate("abcdefg", 1))
        run(hosts, successor)


if __name__ == "__main__":
    main()
