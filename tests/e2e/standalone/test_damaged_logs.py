"""A standalone server survives damage to the logs of its index and its directory."""

import shutil
from pathlib import Path

from support.fleet import wait

INDEX = "nodes/standalone-1/data/index"
DIRECTORY = "control-plane/directory"


def flip_bit(log_dir, text):
    [file] = log_dir.glob("*.wal")
    content = bytearray(file.read_bytes())
    content[content.index(text)] ^= 1
    file.write_bytes(content)


def test_server_starts_despite_damage_in_applied_entries_and_is_repaired_without_its_logs(server):
    root = server.root()
    root.bucket("damaged-entry")
    bodies = root.fill("damaged-entry", 3) | root.fill("damaged-entry", 3, size=100, prefix="inline")
    logs = [Path(server.data, name, "log") for name in (INDEX, DIRECTORY)]
    repair = ("server", server.data, "--repair")
    assert "stop the server first" in server.fails(*repair)
    assert server.stop() == 0
    assert "intact" in server.run(*repair).output

    for log in logs:
        flip_bit(log, b"damaged-entry")
    server.start()
    root.assert_holds("damaged-entry", bodies)
    assert server.stop() == 0

    for log in logs:
        shutil.rmtree(log)
    refusal = server.refuses_to_start()
    assert f"bulkhead server {server.data} --repair" in refusal and "replace the node" not in refusal
    assert server.run(*repair).output.count("may be missing") == 2

    server.start()
    wait("the account to be checked", lambda: root.s3.put_object(Bucket="damaged-entry", Key="after", Body=b"after"))
    root.assert_holds("damaged-entry", bodies | root.fill("damaged-entry", 2, prefix="new"))
    wait("the report", lambda: "its log was repaired" in server.run("health", check=False).output)
