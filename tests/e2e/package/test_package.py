"""Tests each installation method on a clean system, and fleets on several hosts."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.namespaces import isolated
from support.tools import REPOSITORY, require, run_tool

HERE = Path(__file__).parent
RELEASE = "769d0e0a"
# systemd exits with the status of this service.
TEST_SERVICE = """
[Unit]
SuccessAction=exit-force
FailureAction=exit-force

[Service]
Type=oneshot
TimeoutStartSec=600
ExecStart=/srv/install-and-use units --uncertified
StandardOutput=file:/srv/test.log
StandardError=inherit
"""


class System:
    """A writable overlay of the Debian system. `upper` holds the files that the test adds or changes."""

    def __init__(self, base, directory):
        self.base = base
        self.directory = directory
        self.upper = directory / "upper"
        for name in ("upper/srv/bin", "upper/etc/systemd/system", "work", "root"):
            (directory / name).mkdir(parents=True)
        self.add(HERE / "install-and-use")

    def add(self, file, destination=""):
        shutil.copy(file, self.upper / "srv" / destination)

    def boot(self, *command, **options):
        mount = 'mount -t overlay overlay -o "lowerdir=$0,upperdir=upper,workdir=work" root && exec "$@"'
        arguments = ["--mount", "sh", "-c", mount, self.base, HERE / "enter", "root", *command]
        return run_tool("unshare", *arguments, home=self.directory, cwd=self.directory, timeout=900, **options)

    def install_and_use(self, method):
        # Certification would fail on a busy machine.
        self.boot("/srv/install-and-use", method, "--uncertified")


@pytest.fixture
def system(debian_root, scratch):
    return System(debian_root, scratch)


def test_debian_package_is_installed_upgraded_and_purged(system, deb, next_deb):
    system.add(deb, "first.deb")
    system.add(next_deb)
    system.install_and_use("package")


def test_tar_archive_runs_a_fleet(system, packages):
    [archive] = packages.glob("bulkhead-*.tar.gz")
    system.add(archive)
    system.install_and_use("archive")


def test_programs_built_from_source_run_a_fleet(system, unpackaged_programs):
    for program in unpackaged_programs.glob("bulkhead*"):
        system.add(program, "bin")
    system.install_and_use("source")


@pytest.fixture
def container_system(system, deb):
    """A system that has the build context of the image in /srv/context."""
    shutil.copytree(REPOSITORY / "deploy", system.upper / "srv/context/deploy")
    (system.upper / "srv/context/target/package").mkdir(parents=True)
    system.add(deb, "context/target/package")
    return system


def test_container_runs_a_fleet_on_a_read_only_root(container_system):
    container_system.install_and_use("container")


def test_container_runs_a_standalone_server_as_any_user(container_system):
    container_system.install_and_use("container_server")


# In CI, systemd runs and restarts the services of the three servers.
@pytest.mark.release
def test_systemd_units_run_and_restart_the_services(system, deb, next_deb):
    system.add(deb, "first.deb")
    system.add(next_deb)
    (system.upper / "etc/systemd/system/test.service").write_text(TEST_SERVICE)

    systemd = system.boot("/lib/systemd/systemd", "--unit=test.service", "--show-status=no", check=False)

    output = (system.upper / "srv/test.log").read_text()
    assert systemd.returncode == 0, output


def test_common_setup_mistakes_are_explained(system, deb):
    system.add(deb, "first.deb")
    system.install_and_use("mistakes")


@pytest.mark.release
@pytest.mark.load
@pytest.mark.timeout(2400, func_only=True)
@pytest.mark.parametrize("hosts", ["three", "nine"])
def test_fleet_on_hosts(hosts, debian_tarball, deb, scratch):
    require("aws")
    require("bridge")
    command = isolated(sys.executable, "-Bu", HERE / "hosts/main.py", debian_tarball, deb, scratch, hosts)
    env = {name: os.environ[name] for name in ("BLUEPRINT", "VERBOSE") if name in os.environ}

    # The script installs the package in a chroot, where the test's TMPDIR does not exist.
    output = run_tool(*command, home=scratch, env=env | {"TMPDIR": "/tmp"}, timeout=1800).stdout

    if skipped := [line for line in output.splitlines() if "SKIPPED" in line]:
        pytest.skip("\n".join(skipped))


@pytest.fixture
def released_deb(scratch):
    """The package of the last release."""
    directory = Path(subprocess.check_output([REPOSITORY / ".ci/earlier-build", RELEASE], text=True).strip())
    # The release's own script would compile the programs again.
    script = directory / "source/deploy/package/build-from-programs"
    text = script.with_name("build").read_text().replace("programs=$target/installed/bin", f"programs={directory}/debug")
    script.write_text(re.sub(r"(?m)^  cargo install .*", "  true", text))
    subprocess.run(["bash", script, scratch / "released"], check=True, env=os.environ | {"PACKAGE_PROFILE": "dev"})
    [path] = (scratch / "released").glob("bulkhead_*.deb")
    return path


def run_three_servers(scratch, *arguments):
    require("bridge")
    require("minio")
    if not Path("/dev/loop-control").exists():
        pytest.skip("the disks need loop devices")

    command = isolated(sys.executable, "-Bu", HERE / "hosts/three_servers.py", scratch, *arguments)
    run_tool(*command, home=scratch, env={"TMPDIR": "/tmp"}, timeout=2300)


@pytest.mark.load
@pytest.mark.timeout(2400, func_only=True)
def test_three_servers_are_set_up_grown_and_repaired(debian_tarball, deb, scratch):
    run_three_servers(scratch, debian_tarball, deb)


@pytest.mark.release
@pytest.mark.load
@pytest.mark.timeout(2400, func_only=True)
def test_three_servers_of_the_last_release_are_upgraded_grown_and_repaired(debian_tarball, deb, released_deb, scratch):
    run_three_servers(scratch, debian_tarball, deb, released_deb)


def test_page_for_three_servers_is_short():
    page = (REPOSITORY / "docs/operators/three-servers.md").read_text()
    commands = re.findall(r"^sudo .*", page, re.MULTILINE)
    servers = {"apt install": 3, "disk prepare": 3, "host join": 2}
    runs = sum(next((count for words, count in servers.items() if words in command), 1) for command in commands)

    assert runs <= 12 and page.count("```toml") == 1
    assert len(re.sub(r"<!--.*?-->", "", page).split()) <= 1500


@pytest.mark.release
@pytest.mark.unstarted
def test_training_workload_runs(fleet):
    env = {"TRAINING_PORT": str(fleet.port)}
    run_tool(REPOSITORY / "deploy/package/train", fleet.programs, f"{fleet.dir}/profiles", 0.05, home=fleet.dir, env=env)
