"""A private network with machines on it, which a test controls from its own process. This requires root."""

import ctypes
import os
import subprocess
from contextlib import contextmanager

import psutil
from support.fleet import DEADLINE_SECONDS
from support.namespaces import require_namespaces

SUBNET = "10.91.0"
# The test's own address. Machines reach its mock servers here.
TEST_ADDRESS = f"{SUBNET}.100"
# Where each machine sees its own disk.
DATA_DIRECTORY = "/run/host"
CLONE_NEWNET = 0x40000000

BOOT = f"""mount -t tmpfs tmpfs /run
           mkdir {DATA_DIRECTORY}
           mount --bind "$0" {DATA_DIRECTORY}
           [ ! -e /etc/machine-id ] || mount --bind /dev/null /etc/machine-id
           echo booted
           sleep infinity & wait"""


def shell(commands):
    subprocess.run(["sh", "-ec", commands], check=True)


def call_libc(name, *arguments):
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments):
        raise OSError(ctypes.get_errno(), f"{name} failed")


@contextmanager
def new_network_namespace():
    """Applies to this thread, and to the threads and processes that it starts."""
    with open("/proc/thread-self/ns/net") as previous:
        call_libc("unshare", CLONE_NEWNET)
        try:
            shell("ip link set lo up")
            yield
        finally:
            call_libc("setns", previous.fileno(), CLONE_NEWNET)


@contextmanager
def private_network():
    """Moves the test to a network that has only its own loopback interface and a bridge for machines."""
    require_namespaces()
    with new_network_namespace():
        shell(f"""ip link add switch address 02:00:00:00:00:ff type bridge
                  ip address add {TEST_ADDRESS}/24 dev switch
                  ip link set switch up""")
        yield


class Machine:
    """A machine on the private network. It has its own processes, and shares all files except those in /run."""

    def __init__(self, name, number, disk):
        self.name = name
        self.address = f"{SUBNET}.{number}"
        self.disk = disk
        self.first_process = None
        with new_network_namespace():
            self.network = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        self.network_path = f"/proc/{os.getpid()}/fd/{self.network}"

        shell(f"""ip link add to-{name} type veth peer name eth0 netns {self.network_path}
                  ip link set to-{name} master switch up
                  nsenter --net={self.network_path} ip address add {self.address}/24 dev eth0
                  nsenter --net={self.network_path} ip link set eth0 up""")

    def boot(self):
        """Starts the machine, with no programs running on it."""
        assert not self.first_process, f"{self.name} is running"
        command = ["nsenter", f"--net={self.network_path}", "unshare", "--mount", "--pid", "--kill-child", "--mount-proc"]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.launcher = subprocess.Popen([*command, "sh", "-ec", BOOT, self.disk], **streams)
        with self.launcher.stdout as output:
            first_line = output.readline()
        assert first_line == b"booted\n", first_line
        [self.first_process] = psutil.Process(self.launcher.pid).children()

    def stop(self):
        """Kills all of the machine's processes. Its address then refuses connections."""
        if self.first_process:
            self.first_process.kill()
            self.launcher.wait(DEADLINE_SECONDS)
            self.first_process = None

    def remove(self):
        self.stop()
        shell(f"ip link delete to-{self.name}")
        os.close(self.network)

    def set_connected(self, is_connected):
        """Connects the machine to the bridge, or drops all of its packets."""
        shell(f"ip link set to-{self.name} {'master switch' if is_connected else 'nomaster'}")

    def wrap(self, directory):
        """The words that make a command run on this machine, in this working directory."""
        assert self.first_process, f"{self.name} is stopped"
        namespaces = ["nsenter", "--target", str(self.first_process.pid), "--net", "--mount", "--pid"]
        return [*namespaces, "env", f"--chdir={directory}"]
