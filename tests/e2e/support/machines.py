"""Machines for a script with the arguments PROGRAMS DIRECTORY. Each machine is a network namespace on one bridge.

The script must run as root in new mount, network and process namespaces, which also end the processes that it starts.
"""

import json
import os
import shlex
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from support.fleet import CommandFailed, wait
from support.logs import find_logs, last_warnings
from support.tools import REPOSITORY

PROGRAMS, DIRECTORY = map(Path, sys.argv[1:])
BLUEPRINT = REPOSITORY / "tests/e2e/package/hosts/modest.toml"
NETWORK = "10.91.0"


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

    def start_agent(self):
        self.agent = self.spawn("bulkhead-host", "--data", self.data, "--overrides", DIRECTORY / "host.d")

    def join(self, invitation):
        """Runs the join command that ends this text."""
        self.run("host", "join", *shlex.split(invitation.partition("bulkhead host join")[2]), "--name", self.name)
        self.start_agent()


def wait_until_settled(hosts):
    """Waits until these hosts run the control plane, and no host has a restart ahead."""
    addresses = [host.address for host in hosts]

    def is_settled():
        listed = hosts[0].json("host", "list")
        return all(host["state"] == "serving" and host["report"]["control_plane"] == addresses for host in listed)

    wait("the hosts to finish their restarts", is_settled)


@contextmanager
def network():
    """Creates the bridge. If the block fails, prints the warnings of all processes."""
    shell(f"""mount -t tmpfs tmpfs /run
              [ ! -e /etc/machine-id ] || mount --bind /dev/null /etc/machine-id
              ip link set lo up
              ip link add switch type bridge
              ip address add {NETWORK}.100/24 dev switch
              ip link set switch up""")
    try:
        yield
    except BaseException:
        for log in find_logs(DIRECTORY):
            print(log, *last_warnings(log), sep="\n  ")
        for log in DIRECTORY.glob("*.log"):
            print(log, *log.read_text().splitlines()[-3:], sep="\n  ")
        raise
