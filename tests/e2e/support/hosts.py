"""A fleet on three hosts, set up with `bulkhead init` and `bulkhead host join`, and run by their agents."""

import copy
import os
import re
import shlex
import shutil
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.fleet import DEADLINE_SECONDS, Fleet, wait
from support.logs import find_logs, last_warnings
from support.network import DATA_DIRECTORY, Machine
from support.tools import REPOSITORY
from support.workspace import lock, run_directory

NAMES = ("a", "b", "c")
S3_PORT = 9000
BLUEPRINT = REPOSITORY / "tests/e2e/package/hosts/modest.toml"
# Hosts cannot skip the load test, so it is short and light, and allows the longest delays that a blueprint can.
LOAD_TEST = {"put_p99_ms": 60_000, "get_p99_ms": 60_000, "list_p99_ms": 60_000, "failover_gap_ms": 60_000}
LOAD_TEST |= {"keys_min": 50, "bytes_per_second": 4 << 10, "overload_ms": 1500, "recovery_ms": 1000, "grace_seconds": 10}


class Host(Machine):
    """A machine that runs the agent. The test finds its data directory at `disk`, and its `host.d` at `overrides`."""

    def __init__(self, fleet, name, number):
        super().__init__(name, number, Path(fleet.dir, name))
        self.fleet = fleet
        self.overrides = Path(fleet.dir, f"{name}.host.d")
        self.ready_file = Path(fleet.dir, f"{name}.ready")
        self.disk.mkdir()
        self.overrides.mkdir()

    def spawn(self, program, *words, log):
        command = [*self.wrap(self.fleet.dir), f"{self.fleet.programs}/{program}", "--data", DATA_DIRECTORY, *map(str, words)]
        with open(log, "a") as output:
            env = os.environ | self.fleet.env
            return subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def start_agent(self):
        self.ready_file.unlink(missing_ok=True)
        options = ("--overrides", self.overrides, "--ready-file", self.ready_file)
        self.spawn("bulkhead-host", *options, log=Path(self.fleet.dir, f"{self.name}.log"))

    def start(self):
        """Boots the machine and starts its agent, without waiting for its processes."""
        self.boot()
        self.start_agent()


class Hosts(Fleet):
    """The hosts a, b and c. Each runs the control plane, a router and a node of the cell c1.

    It has the methods of a fleet, as far as they apply to hosts. Commands and S3 requests go to a; see `on`.
    It must be created in a `private_network`. The cell declares low rates, so create accounts before much traffic.
    """

    def __init__(self, programs):
        super().__init__(programs, S3_PORT)
        self.uses_cell_endpoint = False
        self.data = DATA_DIRECTORY
        self.recovery_file = Path(self.dir, "recovery.toml")
        self.hosts = {name: Host(self, name, number) for number, name in enumerate(NAMES, 1)}
        self.select("a")

    def __getitem__(self, name):
        return self.hosts[name]

    def select(self, name):
        self.host = self[name]
        self.s3_address = f"{self.host.address}:{S3_PORT}"

    def on(self, name):
        """The same fleet, with commands and S3 requests going to another host."""
        view = copy.copy(self)
        view.select(name)
        return view

    def command_prefix(self):
        return self.host.wrap(self.dir)

    def init(self, *options, **blueprint_values):
        """Sets up a new fleet, which takes about a minute. The options are those of `bulkhead init`."""
        first, *others = self.hosts.values()
        for host in self.hosts.values():
            host.boot()

        log = Path(self.dir, "init.log")
        options += ("--address", first.address, "--name", first.name, "--recovery-file", self.recovery_file)
        blueprint = self.write_light_blueprint(blueprint_values)
        process = first.spawn("bulkhead", "init", "--blueprint", blueprint, *options, log=log)

        def printed(pattern):
            assert process.poll() is None, log.read_text()
            return re.findall(pattern, log.read_text())

        wait("the first host's files", lambda: printed("bulkhead-host"))
        first.start_agent()
        wait("the join commands", lambda: len(printed("bulkhead host join .*\n")) == len(others))
        for host, arguments in zip(others, printed("bulkhead host join (.*)\n"), strict=True):
            self.on(host.name).run("host", "join", *shlex.split(arguments), "--name", host.name)
            host.start_agent()

        assert process.wait(3 * DEADLINE_SECONDS) == 0, log.read_text()
        self.wait_until_ready()

    def write_light_blueprint(self, values):
        text = BLUEPRINT.read_text()
        for name, value in (LOAD_TEST | values).items():
            text = re.sub(rf"^{name} = .*$", f"{name} = {value}", text, flags=re.MULTILINE)
        path = Path(self.dir, BLUEPRINT.name)
        path.write_text(text)
        return path

    def start(self):
        """Starts the hosts that are stopped, and waits until all are ready."""
        for host in self.hosts.values():
            if not host.first_process:
                host.start()
        self.wait_until_ready()

    def stop(self):
        with ThreadPoolExecutor() as pool:
            list(pool.map(Host.stop, self.hosts.values()))

    def wait_until_ready(self):
        """Waits until every host reports that its processes are ready, and have the current configuration."""
        addresses = [host.address for host in self.hosts.values()]

        def is_ready(host):
            report = host["report"]
            if host["state"] != "serving" or not report or report["control_plane"] != addresses:
                return False
            return all(process["is_ready"] and not process.get("is_outdated") for process in report["processes"])

        # The control plane may still have reports from before a restart.
        wait("the routers and nodes", lambda: all(host.ready_file.exists() for host in self.hosts.values()))
        wait("the hosts to be ready", lambda: all(map(is_ready, self.json("host", "list"))))

    def copy_new_fleet(self):
        """Starts from the disks of a new fleet, which the first test of a run sets up."""
        template = run_directory() / "hosts"
        with lock("hosts"):
            if not template.exists():
                self.save_new_fleet(template)

        for host in self.hosts.values():
            files = [entry for entry in (template / host.name).iterdir() if entry.name != "builds"]
            subprocess.run(["cp", "-a", "--sparse=always", *files, host.disk], check=True)
            subprocess.run(["cp", "-al", template / host.name / "builds", host.disk], check=True)
        shutil.copy(template / self.recovery_file.name, self.recovery_file)
        self.start()

    def save_new_fleet(self, template):
        # A host refuses to join with a file system in memory, which the test's directory may be.
        with tempfile.TemporaryDirectory(prefix="hosts-", dir="/var/tmp") as directory:
            for host in self.hosts.values():
                host.disk = Path(directory, host.name)
                host.disk.mkdir()
            try:
                self.init()
            except BaseException:
                print(self.logs())
                raise
            finally:
                self.stop()
                for host in self.hosts.values():
                    host.disk = Path(self.dir, host.name)

            shutil.copy(self.recovery_file, directory)
            partial_copy = Path(self.dir, "template")
            subprocess.run(["cp", "-a", "--sparse=always", directory, partial_copy], check=True)
            partial_copy.rename(template)

    def down(self):
        for other in self.others:
            other.down()
        for host in self.hosts.values():
            host.remove()
        shutil.rmtree(self.dir, ignore_errors=True)

    def logs(self):
        logs = (log for host in self.hosts.values() for log in find_logs(host.disk))
        return "\n".join(f"{log}: {line}" for log in logs for line in last_warnings(log))
