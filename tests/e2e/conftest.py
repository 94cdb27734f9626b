"""The fixtures of the end-to-end tests. pytest.ini lists the markers that configure them."""

import gc
import os
import sys
import uuid
from pathlib import Path

import pytest

pytest.register_assert_rewrite("support")
pytest_plugins = ["support.workspace", "support.schedule", "support.report", "support.shared_fleet"]

from support import shared_fleet
from support.fleet import Fleet
from support.hosts import Hosts
from support.network import private_network
from support.standalone import Server
from support.workspace import programs_directory

Fleet.prints_commands = True
# The clients that were installed with this Python take precedence over those of the machine.
os.environ["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}{os.pathsep}/usr/sbin"


def pytest_collection_finish():
    """Excludes the loaded modules and tests from garbage collection, which would otherwise scan them repeatedly."""
    gc.freeze()


@pytest.fixture(scope="session")
def programs():
    """The directory with the programs under test."""
    return programs_directory()


@pytest.fixture
def fleet(request, programs, scratch):
    """A running fleet, which belongs to this test unless the test is marked `shared`."""
    test = request.node
    if os.environ.get("STANDALONE") == "1" and test.get_closest_marker("any_fleet"):
        return request.getfixturevalue("server")

    values = {}
    for marker in reversed(list(test.iter_markers("blueprint"))):
        values |= marker.kwargs
    options = [option for marker in test.iter_markers("dev_options") for option in marker.args]

    if test.get_closest_marker("shared"):
        assert not values and not options, "a test cannot configure the shared fleet"
        return shared_fleet.connect()

    fleet = Fleet(programs)
    request.addfinalizer(fleet.down)
    if not test.get_closest_marker("unstarted"):
        fleet.up(values, *options)
    return fleet


@pytest.fixture
def server(request, programs, scratch):
    """A standalone server, which is running unless the test is marked `unstarted`."""
    server = Server(programs)
    request.addfinalizer(server.down)
    if not request.node.get_closest_marker("unstarted"):
        server.start()
    return server


@pytest.fixture
def network(scratch):
    """Moves the test to a private network. List it, or `hosts`, before the fixtures that start servers."""
    with private_network():
        yield


@pytest.fixture
def hosts(request, programs, network):
    """A fleet on three hosts, which is running unless the test is marked `unstarted`."""
    hosts = Hosts(programs)
    request.addfinalizer(hosts.down)
    if not request.node.get_closest_marker("unstarted"):
        hosts.copy_new_fleet()
    return hosts


@pytest.fixture
def account(fleet):
    """A new account in `fleet`."""
    return fleet.account(f"test-{uuid.uuid4().hex[:8]}")
