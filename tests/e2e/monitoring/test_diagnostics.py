"""Access logs, the request audit, SLOs, error messages and dashboards."""

import subprocess

import pytest
from support.fleet import dev_options, one_cell
from support.tools import REPOSITORY

pytestmark = dev_options("--tls")


@pytest.fixture(scope="module")
def prometheus():
    """The directory that contains Prometheus."""
    process = subprocess.run([REPOSITORY / ".ci/prometheus"], capture_output=True, text=True, check=False)
    if process.returncode:
        pytest.skip("Prometheus is not installed")
    return process.stdout.strip()


@one_cell
def test_access_logs_arrive_in_s3s_format_also_after_a_crash(fleet):
    fleet.script("monitoring", "access_logs")


@one_cell
def test_an_operator_finds_who_deleted_an_object_and_stops_the_key(fleet):
    fleet.script("monitoring", "audit")


def test_a_cell_that_is_down_uses_its_own_budget_and_the_breach_has_its_cause(fleet):
    fleet.script("monitoring", "slo")


def test_operator_mistakes_get_helpful_errors(fleet):
    fleet.script("monitoring", "mistakes")


def test_every_panel_has_data_and_a_dead_router_fires_its_alert(fleet, prometheus):
    fleet.script("monitoring", "dashboards", prometheus)
