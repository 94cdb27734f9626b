"""The installation of build dependencies, with an apt that has its own empty database."""

import fcntl
import os
import subprocess

import pytest
from support.tools import REPOSITORY, require

INSTALLED = "Package: example\nStatus: install ok installed\nArchitecture: all\nVersion: 1\n"


@pytest.mark.parametrize("lock", ["var/lib/apt/lists/lock", "var/lib/dpkg/lock-frontend"], ids=["lists", "dpkg"])
def test_installation_waits_for_the_lock_of_apt(scratch, lock):
    require("apt-get")
    if os.geteuid() != 0:
        pytest.skip("installing packages needs root")
    for directory in ("etc/apt/apt.conf.d", "var/lib/apt/lists", "var/lib/dpkg", "var/cache/apt/archives"):
        (scratch / directory).mkdir(parents=True)
    (scratch / "etc/apt/sources.list").touch()
    (scratch / "var/lib/dpkg/status").write_text(INSTALLED)
    (scratch / "apt.conf").write_text(f'Dir "{scratch}";\n')
    command = [REPOSITORY / ".ci/needs", "programs", "missing-program=example"]

    with (scratch / lock).open("w") as file:
        fcntl.lockf(file, fcntl.LOCK_EX)
        env = os.environ | {"APT_CONFIG": scratch / "apt.conf"}
        needs = subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True)
        assert any("waiting for another process" in line for line in needs.stdout)

    assert needs.wait() == 0
