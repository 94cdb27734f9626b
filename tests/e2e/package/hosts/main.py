"""A fleet on nine machines, or on three, made from the package by the commands of docs/operators/servers.md: main.py SYSTEM.tar PACKAGE.deb DIRECTORY nine|three

`deploy/package/test` starts it in namespaces of its own. On three machines, BLUEPRINT=fit certifies the cell as `bulkhead init` does by default, which needs an idle
machine. VERBOSE=1 prints what the commands say.
"""

import glob
import json
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import front
from clients import BUCKET, Tenant, Writing
from machines import Machine, cable_between, make_switches, sh, until
from tests import endpoints

HOME = "/var/lib/bulkhead/host"
BLUEPRINT = Path(__file__).with_name("modest.toml")


class Fleet:
    def __init__(self, system, package, work, machines):
        self.work, self.began = work, time.monotonic()
        base = work / "base"
        sh(f"mkdir {base}; mount -t tmpfs -o mode=755 tmpfs {base}; tar -C {base} -xf {system}; cp {package} {base}/srv/bulkhead.deb; cp {BLUEPRINT} {base}/srv/")
        sh(f"chroot {base} env DEBIAN_FRONTEND=noninteractive apt install --yes /srv/bulkhead.deb >/dev/null")
        make_switches()
        self.all = [Machine(number, base, work) for number in range(1, machines + 1)]
        # Machines 1 to 3 get the control plane, 4 and 5 the routers, and 6 to 8 the cell. The tenth is for mistakes.
        self.hosts, self.other = self.all[:9], self.all[-1]
        self.admin, self.routers = self.all[0], self.all[3:5]
        self.tenant = self.client = None

    def say(self, what):
        print(f"hosts: {what} ({time.monotonic() - self.began:.0f} s)", flush=True)
        self.began = time.monotonic()

    def power_on(self, machines):
        for step in (Machine.power_on, Machine.booted):
            for machine in machines:
                step(machine)

    def json(self, command):
        done = self.admin.call(f"bulkhead --json {command}")
        return json.loads(done.stdout) if done.stdout else None

    def listed(self):
        return {host["name"]: host for host in self.json("host list") or []}

    def holder(self, az):
        """The machine with the cell's node of an AZ."""
        listed = self.listed()
        [found] = [one for one in self.all if one.az == az and listed.get(one.name, {}).get("nodes")]
        return found

    def pids(self, machine):
        return {one["name"]: one["pid"] for one in json.loads(machine.run("bulkhead --json node list")) if one["alive"]}

    def settled(self):
        def serves(host):
            is_ready = host["report"] and all(process["is_ready"] for process in host["report"]["processes"])
            return host["state"] == "serving" and is_ready and not host["waits_for"]

        until("all hosts serve", lambda: (listed := self.listed()) and all(map(serves, listed.values())))

    def healthy(self):
        until("nothing is wrong", lambda: self.admin.call("bulkhead health").returncode == 0)

    def invite(self, options):
        return re.search("sudo bulkhead host join .*", self.admin.run(f"bulkhead host invite {options}"))[0]


def init(fleet, command):
    """Runs `bulkhead init`, and on each other machine the command that it prints. Returns those."""
    log = fleet.work / "init.log"
    with open(log, "w") as output:
        process = fleet.admin.start(command, stdout=output, stderr=output)

    def lines():
        assert process.poll() is None, log.read_text()
        return len(found := re.findall("sudo bulkhead host join .*", log.read_text())) == len(fleet.hosts) - 1 and found

    joins = until("init has printed a command for each machine", lines)
    fleet.say("the first host runs the control plane")
    for machine, line in zip(fleet.hosts[1:], joins):
        machine.run(line)
    fleet.say(f"{len(joins)} more have joined")
    assert process.wait() == 0, log.read_text()
    fleet.say("the control plane has three nodes, and the cell is certified")
    fleet.hosts[0].run("bulkhead cell certificate c1 >/tmp/c1.json && bulkhead cell certify c1 --certificate /tmp/c1.json")
    if os.environ.get("VERBOSE"):
        print(log.read_text())
    return joins


def begin(fleet):
    fleet.power_on(fleet.all)
    fleet.say("ten machines have booted")
    # A second disk for a machine that gets a node.
    disk = f"{HOME}/disks/2"
    sh(f"truncate -s 200G {fleet.work}/disk; mkfs.ext4 -q -E lazy_itable_init,lazy_journal_init -N 1000 -J size=16 {fleet.work}/disk")
    second = fleet.all[6]
    second.power_off()
    sh(f"chroot {second.root} install -d -o bulkhead -g bulkhead {HOME} {HOME}/disks {disk}")
    if subprocess.run(["mount", "-o", "loop", fleet.work / "disk", second.file(disk)]).returncode == 0:
        sh(f"chroot {second.root} chown bulkhead: {disk}")
    fleet.power_on([second])

    first = fleet.admin
    first.refused(f"bulkhead init --address {first.name}", "is 127.0.1.1", "--address", "nothing was changed")
    first.refused(f"bulkhead init --address {first.address} --control-planes 2", "must be 1 or 3")
    first.write("/srv/answers.toml", 'hosts = 9\nrouters = 2\ndomain = "s3.example.org"\nblueprint = "/srv/modest.toml"\n')
    command = f"sudo bulkhead init --address {first.address} --answers /srv/answers.toml"
    assert "machine 5: az-b, router" in first.run(f"{command} --dry-run") and not first.file(HOME).exists()
    joins = init(fleet, command)
    assert [fleet.holder(az) for az in "cab"] == fleet.all[5:8], "nodes go to the hosts that do nothing else"
    before = [fleet.pids(one) for one in fleet.hosts]
    first.run("sudo bulkhead init")
    assert [fleet.pids(one) for one in fleet.hosts] == before and len(fleet.json("cell list")) == 1, "a second run changes nothing"
    return joins


def use(fleet):
    fleet.tenant = Tenant(fleet.json("account create --name hello --email hello@example.org"))
    one, other = (f"http://{router.address}:9000" for router in fleet.routers)
    fleet.client = fleet.tenant.client(other)
    large = fleet.work / "large"
    large.write_bytes(os.urandom(20 << 20))
    fleet.tenant.aws(one, "mb", f"s3://{BUCKET}")
    fleet.tenant.aws(one, "cp", str(large), f"s3://{BUCKET}/large")
    fleet.tenant.written["large"] = large.read_bytes()
    fleet.tenant.verify(fleet.client)
    expected = {host.name for host in fleet.hosts[:3]}
    until("each control plane host runs a worker", lambda: {worker["name"] for worker in fleet.json("worker list") or []} == expected)
    fleet.healthy()
    fleet.say("aws-cli wrote through one router, and boto3 read through the other")


def lost_disk(fleet):
    machine, disk = fleet.all[6], f"{HOME}/disks/2"
    if not os.path.ismount(machine.file(disk)):
        return print("SKIPPED: no second disk is tried: this needs loop devices")
    assert glob.glob(f"{machine.file(disk)}/c1-1/" + "?" * 32), "the second disk has extents"
    machine.power_off()
    sh(f"umount {machine.file(disk)}")
    fleet.power_on([machine])
    until("the disk is missed", lambda: f"disk {disk}/c1-1 is missing" in fleet.admin.call("bulkhead health").stdout)

    def is_repaired():
        storage = next(node for node in fleet.json("cell show c1")["storage"]["nodes"] if node["node"] == 1)["storage"]
        return storage and storage["missing"] == 0 and sum(extent.stat().st_blocks for extent in extents()) * 512 > 20 << 20

    def extents():
        return [one for one in machine.file(f"{HOME}/nodes/c1-1/data/chunks").iterdir() if not one.is_symlink()]

    until("its chunks are copied from the other nodes", is_repaired)
    fleet.tenant.verify(fleet.client)
    fleet.say("a second disk was lost; its node went on, and copied the chunks again")


def mistakes(fleet, joins):
    new, host = fleet.other, fleet.all[8]
    new.refused(joins[-1], "already been used", "host invite")
    late = fleet.invite("--az a --seconds 1")
    until("the token is refused", lambda: "token expired at" in new.call(late.replace("join", "check")).stderr)
    host.refused(fleet.invite("--az c"), f"already joined as host {host.name}")
    fleet.admin.refused("bulkhead host invite --az d", "az-a, az-b, az-c")
    fleet.admin.refused("bulkhead host invite --az a --control-plane", "one in each of three AZs")

    line = fleet.invite("--az a")
    new.refused(line[:-8] + "0" * 8, "fingerprint", "the token was not sent")
    new.refused(f"{line} --address {new.name}", "is 127.0.1.1", "ip -brief address")
    new.refused(f"{line} --name {host.name}", f"host {host.name} already exists", "--name")
    shutil.rmtree(new.file(HOME))
    new.run("mount -t tmpfs -o size=100m tmpfs /var/lib/bulkhead")
    new.refused(line, "has 100.0 MiB free", "loses all data", "mkfs.ext4")
    new.run("umount /var/lib/bulkhead")
    listener = "import socket, sys; s = socket.create_server(('', 9011)); print(flush=True); sys.stdout.close(); s.accept()"
    with front.running(other := new.beside(sys.executable, "-c", listener, stdout=subprocess.PIPE)):
        other.stdout.readline()
        new.refused(line, "another program uses 9011", "ss -tlnp")
    another_build(new, "/srv/bulkhead")
    new.refused(line.replace("sudo ", "/srv/"), "but the control plane runs", "apt install")
    for library in glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")[:1]:
        shutil.copy(library, new.file("/srv/faketime.so"))
        new.refused(f"LD_PRELOAD=/srv/faketime.so FAKETIME=+5m DONT_FAKE_MONOTONIC=1 {line}", "ahead of the control plane's", "set-ntp")
        break
    else:
        print("SKIPPED: no wrong clock is tried: install libfaketime")
    cable_between("a", "b", True)
    new.refused(line, "in az-b cannot be reached")
    cable_between("a", "b", False)
    assert new.name not in fleet.listed() and not new.file(HOME).exists(), "a machine that is refused is left as it was"

    fleet.settled()
    fleet.admin.refused("bulkhead cell stamp --name c2 --blueprint small", "but a node of blueprint small needs", "blueprint fit")
    fleet.admin.run("bulkhead blueprint fit >/srv/fit.toml && bulkhead blueprint show /srv/fit.toml")
    fleet.say("thirteen mistakes were refused, each with what to do")


def another_build(machine, to):
    """The same program with another id."""
    program = machine.run("readlink -f /usr/bin/bulkhead").strip()
    own = bytes.fromhex(re.search(r"\+(\w+)/", program)[1])
    machine.file(to).write_bytes(machine.file(program).read_bytes().replace(own, own[::-1], 1))
    machine.file(to).chmod(0o755)
    return own[::-1].hex()


def cable(fleet):
    with Writing(fleet.tenant, fleet.client):
        cable_between("a", "b", True)
        until("the cut is seen", lambda: fleet.admin.call("bulkhead health").returncode != 0)
    for router in fleet.routers:
        fleet.tenant.works(fleet.tenant.client(f"http://{router.address}:9000"))
    cable_between("a", "b", False)
    fleet.settled()
    fleet.say("with the cable between two AZs pulled, clients of both went on")


def cut_off(fleet):
    lost, spare = fleet.holder("c"), fleet.all[8]
    with Writing(fleet.tenant, fleet.client):
        lost.plug(False)
        until("the host is missed", lambda: f"bulkhead host replace {lost.name}" in fleet.admin.call("bulkhead health").stdout)
        fleet.admin.run(f"sudo bulkhead host remove {lost.name}")
    assert fleet.holder("c") == spare
    lost.plug(True)
    until("the removed host has stopped its node", lambda: not fleet.pids(lost))
    line = fleet.invite("--az c")
    lost.refused(line, "was removed", "--wipe")
    lost.run(f"{line} --wipe")
    assert not lost.file(f"{HOME}/nodes").exists()
    fleet.say("a host was cut off and replaced; back again, it stopped its node, and joined anew")

    third = fleet.all[2]
    third.power_off()
    fleet.admin.run(f"sudo bulkhead host remove {third.name}")
    fleet.power_on([third])
    until("the removed host has stopped", lambda: not fleet.pids(third) and "leave" in third.file(f"{HOME}/orders.json").read_text())
    third.run(f"{fleet.invite('--az c --control-plane')} --wipe")
    until("it is a voter", lambda: (fleet.json("status") or {}).get("nodes") == [1, 2, 4])
    fleet.settled()
    fleet.say("a host of the control plane was replaced")


def drain(fleet):
    first, second = fleet.holder("a"), fleet.holder("b")
    with Writing(fleet.tenant, fleet.client):
        fleet.admin.run(f"sudo bulkhead host drain {first.name}")
        assert not fleet.pids(first)
        fleet.admin.refused(f"sudo bulkhead host drain {second.name} --wait 2", f"waiting for host {first.name} to return to service")
        assert fleet.pids(second)
        first.power_off()
        fleet.power_on([first])
        fleet.admin.run(f"sudo bulkhead host drain {second.name}")
        assert fleet.pids(first) and not fleet.pids(second)
        fleet.admin.run(f"sudo bulkhead host resume {second.name}")
    fleet.say("two hosts were drained, one AZ after the other, and no write failed")


def power(fleet):
    for machine in fleet.hosts:
        machine.power_off()
    fleet.power_on(fleet.hosts[3:])
    fleet.tenant.works(fleet.tenant.client(fleet.client.meta.endpoint_url, attempts=20))
    fleet.say("after a power cut, S3 came back without the control plane")
    fleet.power_on(fleet.hosts[:3])
    fleet.settled()
    fleet.say(f"then all of it; {fleet.tenant.verify(fleet.client)} objects are right")


def upgrade(fleet, options=""):
    before = fleet.pids(fleet.admin)
    fleet.admin.run("systemctl restart bulkhead-host")
    assert fleet.pids(fleet.admin) == before, "the agent's restart leaves its processes alone"
    build = another_build(fleet.admin, "/srv/bulkhead")
    with Writing(fleet.tenant, fleet.client):
        fleet.admin.run(f"sudo bulkhead rollout start --build /srv/bulkhead --bake-seconds 1 --requests 20 {options}")
    status = fleet.json("rollout status")
    proofs = [bool(proof["certificate"]) for proof in status["proofs"] if proof["build"].endswith(build)]
    assert status["rollout"]["state"] == "finished" and proofs == [not options] and not status["unproven"], status
    for machine in fleet.hosts:
        for name, pid in fleet.pids(machine).items():
            assert build in machine.run(f"readlink /proc/{pid}/exe"), f"{name} on {machine.name} runs the old build"
    fleet.say(f"a new build reached all hosts from one; no write failed, and {fleet.tenant.verify(fleet.client)} objects are right")


def lost_directory(fleet):
    control_planes = fleet.hosts[:3]
    fleet.admin.run("bulkhead control-plane backup /srv/directory.copy")
    for machine in control_planes:
        machine.run(f"sudo systemctl stop bulkhead-host; sudo bulkhead node stop control-plane; sudo rm -r {HOME}/control-plane")
    as_agent = "setpriv --reuid bulkhead --regid bulkhead --clear-groups"
    fleet.admin.run(f"{as_agent} bulkhead control-plane recover /srv/directory.copy --config {HOME}/control-plane.toml")
    for machine in control_planes:
        machine.run("sudo bulkhead node start control-plane; sudo systemctl start bulkhead-host")
    until("it has three voters", lambda: len((fleet.json("status") or {}).get("nodes", [])) == 3)
    fleet.settled()
    fleet.client.create_bucket(Bucket="after")
    fleet.say("the control plane lost all its data, and was restored from a copy")


def nine(fleet):
    joins = begin(fleet)
    use(fleet)
    mistakes(fleet, joins)
    for part in (front.run, cable, cut_off, drain, power, lost_disk, lost_directory, upgrade):
        part(fleet)


def three(fleet):
    """Each machine does everything, and there is no spare."""
    fleet.power_on(fleet.all)
    fleet.routers, blueprint = fleet.all[:2], os.environ.get("BLUEPRINT", "/srv/modest.toml")
    fleet.say("three machines have booted")
    init(fleet, f"sudo bulkhead init --address {fleet.admin.address} --blueprint {blueprint}")
    use(fleet)
    endpoints.without_routers(fleet)
    broken = fleet.all[2]
    broken.run("sudo bulkhead node stop c1-3")
    with Writing(fleet.tenant, fleet.client):
        fleet.admin.run("sudo bulkhead node replace c1-3")
    until("the old node's data are gone", lambda: os.listdir(broken.file(f"{HOME}/nodes")) == ["c1-4"])
    fleet.say(f"a node was replaced on its own host; {fleet.tenant.verify(fleet.client)} objects are right")
    endpoints.all_serve(fleet)
    upgrade(fleet, "--no-new-cell")
    endpoints.restricted(fleet)


def main():
    system, package, work = map(Path, sys.argv[1:4])
    run, machines = {"nine": (nine, 10), "three": (three, 3)}[sys.argv[4]]
    fleet = Fleet(system, package, work, machines)
    try:
        run(fleet)
    except BaseException:
        if fleet.admin.init:
            print(fleet.admin.call("bulkhead host list; bulkhead health").stdout)
        for log in [*work.glob("*.log"), *work.glob(f"*/upper{HOME}/*.log"), *work.glob(f"*/upper{HOME}/nodes/*/log")]:
            said = [line[:400] for line in log.read_text().splitlines() if '"level":"INFO"' not in line]
            print(f"--- {log}", *said[-8:], sep="\n")
        raise
    finally:
        for machine in fleet.all:
            machine.power_off()


main()
