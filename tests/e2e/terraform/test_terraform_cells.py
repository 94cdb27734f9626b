"""A node replacement and a rollout in a cell that the control plane creates with Terraform.

Only the machines are simulated. Each is a local process with the configuration that a real machine would get.
"""

import json
import os
import re
import shutil
from pathlib import Path

import pytest
from support.fleet import DEADLINE_SECONDS, blueprint, dev_options, set_table_keys, wait
from support.processes import processes, wait_until_ready
from support.tools import REPOSITORY, require


def write_module(directory):
    shutil.copy(Path(__file__).with_name("machines.tf"), directory / "main.tf")
    templates = [REPOSITORY / "terraform/modules" / name for name in ("cell/config.toml.tftpl", "machine/tls.toml")]
    (directory / "config.toml.tftpl").write_text("".join(template.read_text() for template in templates))


def copy_secrets(data):
    """New cells reuse the secrets of c1."""
    for name in ("cells/c1/admin.token", "cells/c1/peer.token", "cells/c1/cell.key", "machine.token"):
        shutil.copy(data / name, data / "secrets")
    shutil.copy(data / "tls/ca.crt", data / "secrets/ca.pem")
    (data / "secrets/tls.pem").write_text((data / "tls/fleet.crt").read_text() + (data / "tls/fleet.key").read_text())

    for cell, source in {"c1": "c1", "c2": "c2", "t1": "c1", "trial-1": "c1"}.items():
        shutil.copy(data / "cells" / source / "admin.token", data / "tokens" / cell)


def provision_with_terraform(fleet):
    """Configures the stopped control plane to create further cells with Terraform."""
    data = Path(fleet.data)
    for name in ("modules", "secrets", "tokens", "machines"):
        (data / name).mkdir()
    write_module(data / "modules")
    copy_secrets(data)

    [control_plane] = processes(fleet, role="control-plane")
    config = control_plane.config()
    addresses = [address for node in processes(fleet, role="cell") for address in node.addresses.values()]
    variables = {
        "control_plane": config["apis"],
        "program": f"{fleet.programs}/bulkhead-host",
        "machines": f"{data}/machines",
        "secrets": f"{data}/secrets",
        "port": max(int(address.rpartition(":")[2]) for address in addresses),
    }
    (data / "fleet.json").write_text(json.dumps({"fleet": variables}))

    terraform = {key: config["provision"]["local"][key] for key in ("dir", "binaries", "region")} | {
        "modules": f"{data}/modules",
        "variables": f"{data}/fleet.json",
        "admin_token": ["cat", f"{data}/tokens/{{cell}}"],
        "supervisor_dir": f"{data}/supervisor-control-plane-1",
    }
    tables = re.split(r"\n(?=\[)", control_plane.config_file.read_text())
    other_tables = "\n".join(table for table in tables if not table.startswith("[provision"))
    control_plane.config_file.write_text(set_table_keys(other_tables, "provision.terraform", terraform))


def start_control_plane(fleet):
    fleet.run("node", "start", "--wait=0", "control-plane-1")
    wait_until_ready(processes(fleet))


# In CI, the control plane's tests create cells with Terraform, and `make terraform` tests the modules.
@pytest.mark.release
@pytest.mark.load
@blueprint(scrub_seconds=60)
@dev_options("--mutual-tls")
def test_terraform_cell_supports_node_replacement_and_rollouts(fleet):
    require("terraform")
    machines = Path(fleet.data, "machines")
    fleet.run("setting", "set", "cell.undo-days", 0, "--expected-version", 1, "--bake-seconds", 0)
    fleet.control_plane("stop")
    provision_with_terraform(fleet)
    start_control_plane(fleet)

    fleet.run("cell", "stamp", "--name", "t1", "--wait", DEADLINE_SECONDS)
    assert sorted(os.listdir(machines)) == ["t1-1", "t1-2", "t1-3"]

    for cell in ("c1", "c2"):
        fleet.run("cell", "close", cell)
    account = fleet.account("terraformed", "--bytes", "none", "--objects", "none")
    assert account.cell() == "t1"
    account.bucket("terraformed")
    # Objects of this size are stored as chunks, which the new node must copy.
    objects = account.fill("terraformed", 30, size=100_000)

    # The control plane is killed while Terraform creates the new machine.
    fleet.run("cell", "replace-node", "--cell", "t1", "--node", 1, "--wait", 0)
    wait("the fourth machine", (machines / "t1-4").exists)
    fleet.control_plane("kill")
    start_control_plane(fleet)
    replaced = fleet.json("node", "replace", "--cell", "t1", "--node", 1, "--wait", DEADLINE_SECONDS)

    assert replaced.get("replacement") is None
    assert sorted(node["node"] for node in fleet.json("cell", "show", "t1")["nodes"]) == [2, 3, 4]
    assert sorted(os.listdir(machines)) == ["t1-2", "t1-3", "t1-4"]
    account.assert_holds("terraformed", objects)

    fleet.script("rollouts", "supervised")
