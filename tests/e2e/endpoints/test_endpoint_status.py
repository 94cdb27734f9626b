"""The status that a node reports while its endpoint cannot start, and while the node stops."""

import json
import os
import signal
import socket
import tomllib
import urllib.request
from pathlib import Path

from support.cell_endpoints import account_in_c1, assert_value, processes
from support.fleet import wait
from support.processes import start_s3_server


def test_a_node_survives_a_broken_endpoint_and_withdraws_it_before_stopping(fleet):
    fleet.run("cell", "close", "c2")
    _, nodes = account_in_c1(fleet, "photos")
    addresses = processes(fleet, "c1-1")[0]["addresses"]
    side_file = Path(fleet.data, "cells", "c1", "1", "config.endpoint.toml")
    config = tomllib.loads(side_file.with_name("config.toml").read_text())
    token = Path(config["control_plane_token_file"]).read_text().strip()

    def status():
        url = f"http://{config['s3']}/_bulkhead/endpoint"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
        with urllib.request.urlopen(request, timeout=30) as response:
            return json.load(response)

    fleet.run("node", "kill", "c1-1")
    side_file.write_text("[endpoint]\nlisen = 1\n")
    start_s3_server(fleet, "c1-1")
    assert "lisen" in status()["problem"] and not status()["ready"]

    fleet.run("node", "kill", "c1-1")
    side_file.write_text(f'[endpoint]\nlisten = "{addresses["endpoint"]}"\ndrain_seconds = 30\n')
    host, port = addresses["endpoint"].split(":")
    with socket.create_server((host, int(port))):
        start_s3_server(fleet, "c1-1")
        assert "cannot listen" in status()["problem"]
    wait("the endpoint to be ready", lambda: status()["ready"])
    assert (status()["http"], status()["problem"]) == (addresses["endpoint"], None)

    os.kill(processes(fleet, "c1-1")[0]["pid"], signal.SIGTERM)
    wait("the endpoint to be withdrawn", lambda: not status()["ready"])
    assert_value(nodes, "photos", b"old")
    fleet.run("node", "kill", "c1-1")
