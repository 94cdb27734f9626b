"""Follows "three-servers.md" and "growing.md" with three servers and one spare, while a client writes and reads.

Usage, in new namespaces: three_servers.py DIRECTORY SYSTEM.tar PACKAGE.deb [RELEASED.deb]

With RELEASED.deb, that release sets up the fleet, which is then upgraded. Two options differ from the defaults, so that
the result does not depend on this machine's speed: the first cell has a small blueprint with low rates, and rollouts
watch each wave for only a second.
"""

import http.client
import json
import re
import shutil
import sys
import time
import urllib.request
from pathlib import Path
from ssl import VERIFY_X509_STRICT, create_default_context

from machines import OWN, Machine, make_switches, sh, until
from site_services import (
    BACKUP_HOST,
    DOMAIN,
    Client,
    Disk,
    connect,
    create_certificate,
    resolve_domain_to,
    start_backup_store,
)

HERE = Path(__file__).parent
PAGE = HERE.parents[3] / "docs/operators/three-servers.md"
JOIN_COMMAND = "sudo bulkhead host join .*"
CELL_BYTES = 96 << 20
SHORT_WAVES = "--bake-seconds 1 --requests 20"


class Site:
    def __init__(self, work, system, package, released_package=None):
        self.work = work
        self.step_started_at = time.monotonic()
        self.client = None
        self.is_upgraded = released_package is not None

        base = work / "base"
        sh(f"mkdir {base}; mount -t tmpfs -o mode=755 tmpfs {base}; tar -C {base} -xf {system}")
        shutil.copy(package, base / "srv/bulkhead.deb")
        shutil.copy(released_package or package, base / "srv/first.deb")
        sh(f"chroot {base} env DEBIAN_FRONTEND=noninteractive apt install --yes /srv/first.deb >/dev/null")

        make_switches()
        self.machines = [Machine(number, base, work) for number in range(1, 5)]
        self.hosts = self.machines[:3]
        self.spare = self.machines[3]
        resolve_domain_to(work, self.hosts)
        for machine in self.machines:
            machine.write("/etc/hosts", machine.file("/etc/hosts").read_text() + f"{OWN} {BACKUP_HOST}\n")

    @property
    def admin(self):
        return self.hosts[0]

    def run(self, command, machine=None):
        """Runs a command, shows what the operator would see, and returns its standard output."""
        process = (machine or self.admin).call(command)
        print(f"$ {command}\n{process.stderr}{process.stdout}")
        assert process.returncode == 0, command
        return process.stdout

    def json(self, command):
        output = self.admin.call(f"bulkhead --json {command}").stdout
        return json.loads(output) if output else None

    def finish_step(self, description):
        if self.client:
            self.client.check()
        print(f"--- {description} ({time.monotonic() - self.step_started_at:.0f} s)")
        self.step_started_at = time.monotonic()

    def wait_until_healthy(self):
        until("health reports no problems", lambda: self.admin.call("bulkhead health").returncode == 0)

    def wait_for_remedy(self, kind, pattern):
        """Waits until `health` reports one problem, of this kind, and returns the command that it recommends."""

        def find_command():
            problems = (self.json("health") or {}).get("problems", [])
            if [problem["kind"] for problem in problems] == [kind]:
                return re.search(pattern, problems[0]["help"])
            return None

        command = until(f"health reports only {kind}, and recommends {pattern}", find_command)[0]
        print(f"$ bulkhead health\n{self.admin.call('bulkhead health').stdout}")
        return command

    def start_client(self, key):
        s3 = connect(f"https://{DOMAIN}", self.work / "s3.crt", key["access_key_id"], key["secret_access_key"])
        self.client = Client(s3)


def power_on(machines):
    for step in (Machine.power_on, Machine.booted):
        for machine in machines:
            step(machine)


def prepare_files(site):
    """Puts the page's fleet file and the files that it needs on the first server."""
    create_certificate(site.work / "s3.crt", site.work / "s3.key", DOMAIN)
    for file in (site.work / "s3.crt", site.work / "s3.key", start_backup_store(site.work)):
        site.admin.write(f"/srv/{file.name}", file.read_text())
    site.admin.write("/srv/backup.credentials", "store\nstore-secret\n")

    [fleet_file] = re.findall(r"```toml\n(.*?)```", PAGE.read_text(), re.DOTALL)
    site.admin.write("/srv/fleet.toml", fleet_file.replace("[backups]\n", '[backups]\nca = { file = "public.crt" }\n'))
    blueprint = (HERE / "modest.toml").read_text().replace("bytes = 1073741824", f"bytes = {CELL_BYTES}")
    # The load test offers up to 16 times this rate, which a busy machine and unoptimised programs must recover from.
    blueprint = blueprint.replace("bytes_per_second = 524288", "bytes_per_second = 180000")
    site.admin.write("/srv/modest.toml", blueprint)


def init(site, options):
    """Runs `bulkhead init` and the join commands that it prints, and returns its output."""
    log = site.work / "init.log"
    command = f"cd /srv; sudo bulkhead init --address {site.admin.address} --blueprint modest.toml {options}"
    with log.open("w") as output:
        process = site.admin.start(command, stdout=output, stderr=output)

    def join_commands():
        assert process.poll() is None, log.read_text()
        commands = re.findall(JOIN_COMMAND, log.read_text())
        return len(commands) == 2 and commands

    for machine, command in zip(site.hosts[1:], until("init prints the join commands", join_commands), strict=True):
        site.run(command, machine)

    status = process.wait()
    print(log.read_text())
    assert status == 0
    return log.read_text()


def set_up(site):
    output = init(site, "--file fleet.toml")
    key_id = re.search(r"\bBK[A-Z0-9]{18}\b", output)
    secret = re.search(r"(?<![\w+/])[A-Za-z0-9+/]{40}(?![\w+/])", output[key_id.end() :])
    site.start_client({"access_key_id": key_id[0], "secret_access_key": secret[0]})

    site.run("cd /srv; mkdir -p /media/safe; sudo mv bulkhead-recovery.toml /media/safe/")
    site.finish_step("set up the fleet")


def upgrade_released_fleet(site):
    """Rolls the package out, rolls it back, and then upgrades for good."""
    released_builds = site.json("rollout status")["builds"].keys()
    for machine in site.machines:
        machine.run("DEBIAN_FRONTEND=noninteractive apt install --yes --allow-downgrades /srv/bulkhead.deb")

    site.run(f"sudo bulkhead rollout start --no-new-cell {SHORT_WAVES}")
    site.run("sudo bulkhead rollout rollback")
    until("the released build", lambda: (site.json("rollout status") or {"builds": {}})["builds"].keys() == released_builds)
    site.finish_step("rolled the upgrade back")

    site.run(f"sudo bulkhead rollout start --finish {SHORT_WAVES}")
    for machine in site.hosts:
        machine.run("systemctl restart bulkhead-host")
    until("the fleet file is recorded", lambda: site.json("apply /srv/fleet.toml"))
    site.finish_step("upgraded the fleet")


def check_configuration(site):
    site.wait_until_healthy()
    site.run("sudo bulkhead health")
    context = create_default_context(cafile=site.work / "s3.crt")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    assert b"<html" in opener.open(f"https://{DOMAIN}:9009/").read()

    site.run("cd /srv; sudo bulkhead tls issue --authority /var/lib/bulkhead/host/tls --name prometheus --out tls")

    assert site.json("apply /srv/fleet.toml")["changes"] == []
    site.run("cd /srv; sudo bulkhead export > exported.toml; cat exported.toml")
    assert site.json("apply /srv/exported.toml")["changes"] == []
    site.finish_step("a second apply changed nothing")


def rotate_secrets(site):
    site.run("sudo bulkhead secret rotate --all")
    site.run(site.wait_for_remedy("secrets", "bulkhead recovery-file save") + " /media/safe/bulkhead-recovery.toml")
    site.finish_step("rotated all secrets")


def cell_names(site):
    return [cell["cell"] for cell in site.json("cell list") or [] if cell["state"] != "retired"]


def drill(site):
    site.run("sudo bulkhead backup start team-a")
    site.run("sudo bulkhead backup drill team-a")
    until("the temporary cell is removed", lambda: cell_names(site) == ["c1"])
    site.finish_step("restored a backup into a temporary cell")


def restore_elsewhere(site):
    """Restores the account into a development fleet on the spare, with nothing but the recovery file."""
    spare = site.spare
    spare.write("/srv/recovery.toml", site.admin.file("/media/safe/bulkhead-recovery.toml").read_text())
    output = site.run("cd /srv; bulkhead recovery-file unpack recovery.toml keys", spare)
    set_target = re.search("bulkhead backup target .*", output)[0]

    spare.run("cd /srv; bulkhead dev up --one-cell --uncertified")
    site.run(f"cd /srv; {set_target} && bulkhead backup restore --all", spare)
    assert re.search(r"objects +[1-9]", site.run("cd /srv; bulkhead account show team-a", spare))
    spare.run("cd /srv; bulkhead dev down && rm -r .bulkhead")
    site.finish_step("restored the account in another fleet")


def upgrade(site):
    """Rolls out the same program with another build id."""
    program = site.admin.run("readlink -f /usr/bin/bulkhead").strip()
    build_id = bytes.fromhex(re.search(r"\+(\w+)/", program)[1])
    next_program = site.admin.file("/srv/bulkhead")
    next_program.write_bytes(site.admin.file(program).read_bytes().replace(build_id, build_id[::-1], 1))
    next_program.chmod(0o755)
    shutil.copy(next_program, site.spare.file("/srv/bulkhead"))

    site.run(f"sudo bulkhead rollout start --build /srv/bulkhead {SHORT_WAVES}")
    status = site.json("rollout status")
    assert status["rollout"]["state"] == "finished" and not status["unproven"], status
    assert any(proof["certificate"] and proof["build"].endswith(build_id[::-1].hex()) for proof in status["proofs"])
    assert all(host["build"].endswith(build_id[::-1].hex()) for host in site.json("host list"))
    site.wait_until_healthy()
    site.finish_step("upgraded with a trial cell")


def add_disks(site, machine, disks):
    for disk in disks:
        disk.plug_into(machine)
    site.run(f"sudo bulkhead disk prepare {' '.join(disk.path for disk in disks)}", machine)


def grow(site):
    site.client.is_cell_full = True
    for size in (4 << 20, 256 << 10):
        while site.client.write(size):
            assert sum(map(len, list(site.client.written.values()))) <= CELL_BYTES
    site.wait_for_remedy("cell-full", "bulkhead")
    assert site.admin.call("bulkhead health").returncode == 2
    site.finish_step("filled the cell")

    site.disks = {machine.name: [Disk(site.work) for _ in range(3)] for machine in site.hosts}
    for machine in site.hosts:
        add_disks(site, machine, site.disks[machine.name])
    site.run(site.wait_for_remedy("cell-full", r"bulkhead cell replace .*--erasure .*--yes"))
    site.client.is_cell_full = False

    assert site.client.write(4 << 20) and cell_names(site) == ["c2"]
    assert not any(machine.file("/var/lib/bulkhead/host/nodes/c1-1").exists() for machine in site.hosts)
    site.wait_until_healthy()
    site.run("sudo bulkhead host list")
    site.finish_step("replaced the cell with a coded one")


def take_identity(machine, lost):
    sh(f"ip -n {machine.name} address flush dev eth0; ip -n {machine.name} address add {lost.address}/16 dev eth0")
    sh(f"ip -n {machine.name} link set eth0 address $(ip netns exec {lost.name} cat /sys/class/net/eth0/address)")
    machine.name = lost.name
    machine.address = lost.address


def replace_server(site):
    lost = site.hosts.pop(0)
    lost.power_off()
    lost.plug(False)
    if not site.is_upgraded:
        site.run(f"sudo bulkhead host revoke {lost.name} --yes")
    output = site.run(site.wait_for_remedy("host-down", r"bulkhead host replace [\w-]+"))
    site.finish_step("lost a server")

    # The fleet runs the build that `upgrade` made, for which there is no package.
    join = re.search(JOIN_COMMAND, output)[0].replace("sudo ", "/srv/")
    if site.is_upgraded:
        # Here the spare stands for the same server with a new system and blank disks.
        take_identity(site.spare, lost)
        add_disks(site, site.spare, [Disk(site.work) for _ in range(3)])
    else:
        add_disks(site, site.spare, site.disks[lost.name])
    site.run(f"{join} --name {site.spare.name}", site.spare)
    site.hosts.append(site.spare)
    names = {machine.name for machine in site.hosts}
    until("the old host is removed", lambda: {host["name"] for host in site.json("host list") or []} == names)
    site.wait_until_healthy()
    site.run("sudo bulkhead host list")
    assert len(site.json("status")["nodes"]) == 3

    # The new server has the fleet's TLS certificate, on its router and on the ports that the first cell had.
    resolve_domain_to(site.work, [site.spare])
    keys = site.client.s3._request_signer._credentials
    for port in (443, 9006):
        connect(f"https://{DOMAIN}:{port}", site.work / "s3.crt", keys.access_key, keys.secret_key).list_buckets()
    resolve_domain_to(site.work, site.hosts)
    site.finish_step("replaced the server")


def change_roles(site):
    name = site.spare.name
    site.run(f"sudo bulkhead host remove-role {name} router")
    assert "router" not in site.spare.run("bulkhead node list")
    site.run(f"sudo bulkhead host add-role {name} router")
    site.wait_until_healthy()
    site.finish_step("removed and added a role")


def drain(site):
    first, second = (machine.name for machine in site.hosts[1:])
    site.run(f"sudo bulkhead host drain {first}")
    site.admin.refused(f"sudo bulkhead host drain {second} --wait 2", f"waiting for host {first} to return to service")
    site.run(f"sudo bulkhead host resume {second} && sudo bulkhead host resume {first}")
    site.finish_step("drained a server")


def recover_directory(site):
    """Recovers the control plane from a snapshot that lacks the latest configuration, as servers.md describes."""
    host_dir = "/var/lib/bulkhead/host"
    site.admin.run("sudo bulkhead control-plane backup /srv/directory.snapshot; chmod a+r /srv/directory.snapshot")
    site.admin.write("/srv/later.toml", '[console]\noperator_networks = ["10.0.0.0/25"]\n')
    site.run("sudo bulkhead apply /srv/later.toml")

    for machine in site.hosts:
        machine.run(f"systemctl stop bulkhead-host; bulkhead node stop control-plane; rm -r {host_dir}/control-plane")
    as_agent = "setpriv --reuid bulkhead --regid bulkhead --clear-groups"
    site.run(f"{as_agent} bulkhead control-plane recover /srv/directory.snapshot --config {host_dir}/control-plane.toml")
    for machine in site.hosts:
        machine.run("bulkhead node start control-plane; systemctl start bulkhead-host")

    until("the configuration is restored", lambda: "10.0.0.0/25" in site.admin.call("bulkhead export").stdout)
    site.wait_until_healthy()
    site.finish_step("recovered the control plane")


def make_mistakes(site):
    """Keeps the backups on the servers themselves, and configures one server differently."""
    site.admin.run("install -d -o bulkhead /var/backups/bulkhead/accounts")

    def router_starts():
        return site.spare.file("/var/lib/bulkhead/host/router.log").read_text().count('"listening"')

    starts_before = router_starts()
    site.spare.write("/etc/bulkhead/host.d/router.toml", "connections_per_source_max = 500\n")
    key_file = "/var/lib/bulkhead/host/fleet.d/backup.key"
    print(site.admin.call(f"bulkhead backup target /var/backups/bulkhead/accounts --key-file {key_file}"))

    def kinds():
        return {problem["kind"] for problem in (site.json("health") or {}).get("problems", [])}

    until("health reports both mistakes", lambda: kinds() >= {"backup-target-on-fleet-host", "hosts-differ"})
    print(site.admin.call("bulkhead health").stdout)

    # The new file makes the server restart its processes. The router is among them, and its log shows when.
    until("the server has restarted its router", lambda: router_starts() > starts_before)
    until("the server is back in service", lambda: {host["state"] for host in site.json("host list") or []} == {"serving"})
    site.finish_step("health reported two mistakes")


def connect_as(machine, target, port):
    """Returns a connection to an internal listener that uses the certificate of `machine`."""
    tls = machine.file("/var/lib/bulkhead/host/tls")
    context = create_default_context(cafile=tls / "ca.crt")
    context.verify_flags &= ~VERIFY_X509_STRICT
    context.load_cert_chain(tls / "fleet.crt", tls / "fleet.key")
    return http.client.HTTPSConnection(target.address, port, context=context)


def is_served(connection):
    try:
        connection.request("GET", "/livez")
        response = connection.getresponse()
        response.read()
    except (OSError, http.client.HTTPException):
        connection.close()
        return False
    return response.status == 200


def revoke_server(site):
    """Revokes a server that keeps running, because its agent is stopped."""
    stolen = site.hosts[1]
    others = [machine for machine in site.hosts if machine is not stolen]
    resolve_domain_to(site.work, others)
    stolen.run("systemctl stop bulkhead-host; bulkhead node stop router")

    nodes = {host["name"]: host["nodes"] for host in site.json("host list")}
    listeners = [(machine, port) for machine in others for port in (9001, 9002, 9008)]
    listeners += [(machine, int(nodes[machine.name][0]["node"]["admin"].rpartition(":")[2])) for machine in others]
    connections = [connect_as(stolen, *listener) for listener in listeners]
    until("all listeners serve the server", lambda: all(map(is_served, connections)))

    site.admin.refused(f"sudo bulkhead host revoke {stolen.name}", "--yes")
    assert "All other hosts will refuse it" in site.run(f"sudo bulkhead host revoke {stolen.name} --yes")
    until("its open connections are closed", lambda: not any(list(map(is_served, connections))))
    assert not any(is_served(connect_as(stolen, *listener)) for listener in listeners)
    assert is_served(connect_as(site.admin, site.spare, 9002))

    stolen.refused("sudo bulkhead account list", "revoked")
    site.admin.refused(f"sudo bulkhead host revoke {site.spare.name} --yes", "could lose its majority", "--force")
    site.admin.refused(f"sudo bulkhead host revoke {site.spare.name} --yes --force", "no majority")
    until("health reports it", lambda: "it is revoked" in site.admin.call("bulkhead health").stdout)
    print(site.admin.call("bulkhead health; bulkhead host list").stdout)

    stolen.run("systemctl start bulkhead-host")
    orders = stolen.file("/var/lib/bulkhead/host/orders.json")
    until("the agent learns that it must stop", lambda: json.loads(orders.read_text())["duty"] == "leave")
    site.finish_step("revoked a server")


def main():
    site = Site(*map(Path, sys.argv[1:]))
    try:
        power_on(site.machines)
        prepare_files(site)
        set_up(site)
        if site.is_upgraded:
            upgrade_released_fleet(site)
        for step in (check_configuration, rotate_secrets, drill, restore_elsewhere, upgrade, grow, replace_server):
            step(site)
        for step in (change_roles, drain, recover_directory, make_mistakes, revoke_server):
            step(site)

        site.client.finish()
        print(f"--- read all {len(site.client.written)} objects back")
    except BaseException:
        if site.admin.init:
            print(site.admin.call("bulkhead host list; bulkhead fleet; bulkhead health").stdout)
        raise
    finally:
        for machine in site.machines:
            machine.power_off()


if __name__ == "__main__":
    main()
