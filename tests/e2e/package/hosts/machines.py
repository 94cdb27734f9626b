"""Machines for a test: each is a Debian with systemd in namespaces of its own, on a switch for its AZ.

    az-a ── cable ──┐
    az-b ── cable ── core ── this script, at 10.0.0.250
    az-c ── cable ──┘

All of it lies in the network and mount namespaces of the script, and ends with them.
"""

import os
import signal
import subprocess
import time
import uuid
from pathlib import Path

ENTER = Path(__file__).parent.parent / "enter"
AZS = "abc"
OWN = "10.0.0.250"
# Ends a wait for something that never comes.
PATIENCE = 300


def sh(line):
    subprocess.run(["bash", "-euc", line], check=True)


def until(what, look, patience=PATIENCE):
    """Returns the first result of `look` that is true."""
    deadline = time.monotonic() + patience
    while not (found := look()):
        assert time.monotonic() < deadline, f"waited {patience} s until {what}"
        time.sleep(0.3)
    return found


def make_switches():
    sh("mount -t tmpfs tmpfs /run; ip link set lo up")
    sh(f"ip link add core type bridge; ip address add {OWN}/16 dev core; ip link set core up")
    for az in AZS:
        sh(f"""ip link add az-{az} type bridge; ip link set az-{az} up
               ip link add cable-{az} type veth peer name end-{az}
               ip link set cable-{az} master core up; ip link set end-{az} master az-{az} up""")


def cable_between(one, other, is_pulled):
    """Two AZs stop reaching each other. Both still reach the third, and the clients."""
    for az in (one, other):
        sh(f"bridge link set dev cable-{az} isolated {'on' if is_pulled else 'off'}")


class Machine:
    def __init__(self, number, base, work):
        self.az = AZS[(number - 1) % 3]
        self.name = f"{self.az}{number}"
        self.address = f"10.0.{AZS.index(self.az) + 1}.{number}"
        self.dir = work / self.name
        self.root = self.dir / "root"
        self.container = self.init = None
        sh(f"""mkdir -p {self.dir}/{{upper,work,root}}
               mount -t overlay overlay -o lowerdir={base},upperdir={self.dir}/upper,workdir={self.dir}/work {self.root}
               ip netns add {self.name}
               ip link add {self.name} type veth peer name eth0 netns {self.name}
               ip link set {self.name} master az-{self.az} up
               ip -n {self.name} address add {self.address}/16 dev eth0; ip -n {self.name} link set eth0 up""")
        self.write("/etc/hostname", self.name)
        self.write("/etc/hosts", f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n")
        self.write("/etc/machine-id", os.urandom(16).hex() + "\n")

    def file(self, path):
        return self.root / path.lstrip("/")

    def write(self, path, text):
        self.file(path).parent.mkdir(parents=True, exist_ok=True)
        self.file(path + ".new").write_text(text)
        self.file(path + ".new").rename(self.file(path))

    def power_on(self):
        # The kernel's boot id stays, so each start gets one of its own. The service has its own /proc, and must see it there too.
        self.write("/srv/boot_id", f"{uuid.uuid4()}\n")
        self.write("/etc/systemd/system/bulkhead-host.service.d/boot.conf", "[Service]\nBindReadOnlyPaths=/srv/boot_id:/proc/sys/kernel/random/boot_id\n")
        command = [ENTER, self.root, "/lib/systemd/systemd", "--unit=multi-user.target", "--show-status=no"]
        with open(self.dir / "console", "a") as console:
            environment = {**os.environ, "NETWORK": f"/run/netns/{self.name}", "BOOT_ID": "/srv/boot_id"}
            self.container = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=console, stderr=console)

    def booted(self):
        def first_process():
            assert self.container.poll() is None, (self.dir / "console").read_text()
            pid = self.container.pid
            try:
                while Path(f"/proc/{pid}/comm").read_text() != "systemd\n":
                    pid = int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])
            except (IndexError, OSError):
                return None
            return pid

        self.init = until(f"{self.name} has its first process", first_process)
        until(f"{self.name} has booted", lambda: self.call("systemctl is-active basic.target").returncode == 0)

    def power_off(self):
        """No process gets to stop. What they wrote stays in the page cache: `make crash` takes that away too."""
        if self.init:
            os.kill(self.init, signal.SIGKILL)
            self.container.wait()
        self.init = None

    def plug(self, is_in):
        sh(f"ip link set {self.name} {'up' if is_in else 'down'}")

    def start(self, line, **options):
        """Starts a command as root on the machine. There is no sudo, and none is needed."""
        enter = ["nsenter", "--target", str(self.init), "--all", "env", "-i", "PATH=/usr/sbin:/usr/bin", "LC_ALL=C.UTF-8"]
        return subprocess.Popen([*enter, "bash", "-c", line.replace("sudo ", "")], text=True, stdin=subprocess.DEVNULL, **options)

    def call(self, line):
        process = self.start(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        out, error = process.communicate(timeout=2 * PATIENCE)
        return subprocess.CompletedProcess(line, process.returncode, out, error)

    def run(self, line):
        done = self.call(line)
        assert done.returncode == 0, f"on {self.name}, {line}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def refused(self, line, *says):
        done = self.call(line)
        said = done.stdout + done.stderr
        assert done.returncode != 0 and all(words in said for words in says), f"on {self.name}, {line} must fail with {says}:\n{said}"
        if os.environ.get("VERBOSE"):
            print(said)

    def beside(self, *command, **options):
        """Starts a program of the testing machine in this machine's network."""
        return subprocess.Popen(["nsenter", f"--net=/run/netns/{self.name}", *command], stdin=subprocess.DEVNULL, **options)
