"""The packages under test, and a Debian system without a checkout, a compiler or caches to install them on.

BULKHEAD_PACKAGE_DIR selects the output of `make package`. By default, the programs under test are packaged.
"""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from support.namespaces import require_namespaces
from support.tools import REPOSITORY, require
from support.workspace import lock, run_directory

PACKAGE_DIR = os.environ.get("BULKHEAD_PACKAGE_DIR")


def create_once(name, create):
    """Returns a path that all workers share. The first one to need it calls `create` with a temporary path."""
    path = run_directory() / name
    with lock(name):
        if not path.exists():
            partial = path.with_suffix(".partial")
            create(partial)
            partial.rename(path)
    return path


@pytest.fixture
def packages(programs):
    """The directory with the Debian package and the archive."""

    def build(directory):
        env = os.environ | {"PACKAGE_PROGRAMS": programs}
        subprocess.run([REPOSITORY / "deploy/package/build", directory], check=True, env=env)

    require("dpkg-deb")
    return REPOSITORY / PACKAGE_DIR if PACKAGE_DIR else create_once("packages", build)


@pytest.fixture
def unpackaged_programs(programs):
    """The programs from which the packages were made. For `make package`, `cargo install` installed them."""
    return REPOSITORY / PACKAGE_DIR / "../installed/bin" if PACKAGE_DIR else programs


@pytest.fixture
def deb(packages):
    [path] = packages.glob("bulkhead_*.deb")
    return path


@pytest.fixture
def next_deb(deb, scratch):
    """The same package, labelled as a later build."""

    def relabel(path):
        tree = scratch / "next"
        subprocess.run(["dpkg-deb", "--raw-extract", deb, tree], check=True)
        control = tree / "DEBIAN/control"
        control.write_text(re.sub(r"\nVersion: .*", r"\g<0>next", control.read_text()))
        build = tree / "usr/lib/bulkhead/package/BUILD"
        build.write_text(build.read_text().strip() + "next\n")
        subprocess.run(["dpkg-deb", "--root-owner-group", "-Znone", "--build", tree, path], check=True)
        shutil.rmtree(tree)

    return create_once("next.deb", relabel)


@pytest.fixture
def debian_tarball():
    require_namespaces()
    if " cgroup2 " not in Path("/proc/mounts").read_text():
        pytest.skip("cgroup v2 is not mounted")
    return subprocess.check_output([Path(__file__).with_name("make-debian")], text=True).strip()


@pytest.fixture
def debian_root(debian_tarball):
    """The unpacked system, which tests must not modify."""

    def unpack(directory):
        directory.mkdir(exist_ok=True)
        subprocess.run(["tar", "-C", directory, "-xf", debian_tarball], check=True)

    return create_once("debian", unpack)
