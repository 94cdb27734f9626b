"""Which blueprint a cell gets if the operator names none."""

import re

from support.fleet import one_cell, wait
from support.processes import processes


@one_cell
def test_only_a_fleet_from_dev_up_defaults_to_the_dev_blueprint(fleet):
    fleet.run("cell", "stamp", "--name", "c2", "--wait", 0)
    assert fleet.json("cell", "show", "c2")["blueprint"] == "dev"

    # An operator's own configuration does not name it.
    [control_plane] = processes(fleet, role="control-plane")
    fleet.control_plane("stop")
    control_plane.config_file.write_text(re.sub(r'\nblueprint = "dev"', "", control_plane.config_file.read_text()))
    fleet.control_plane("start")
    wait("the control plane", lambda: fleet.json("cell", "list"))

    assert "give --blueprint" in fleet.fails("cell", "stamp", "--name", "c3", "--wait", 0)
    assert [cell["cell"] for cell in fleet.json("cell", "list")] == ["c1", "c2"]
    # Repeating a command needs no blueprint.
    fleet.run("cell", "stamp", "--name", "c2")
