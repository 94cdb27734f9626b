"""`dev up --foreground`, as a container or another supervisor runs it."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest
from support.fleet import DEADLINE_SECONDS, wait


@pytest.mark.unstarted
def test_command_stops_the_fleet_and_fails_if_the_control_plane_exits(fleet):
    ready, blueprints = Path(fleet.dir, "ready"), fleet.write_blueprint("dev", {})
    command = [f"{fleet.programs}/bulkhead", "--data", fleet.data, "dev", "up", "--foreground", "--one-cell"]
    command += ["--uncertified", "--port", str(fleet.port), "--blueprints", blueprints, "--ready-file", ready]

    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            wait("the fleet", ready.exists)
            record = next(Path(fleet.data, "run").glob("control-plane*.json"))
            os.kill(json.loads(record.read_text())["pid"], signal.SIGKILL)
            output, _ = process.communicate(timeout=DEADLINE_SECONDS)
        finally:
            process.kill()

    assert process.returncode != 0 and "the control plane has exited" in output, output
    assert "is not running" in fleet.run("dev", "down").stdout
