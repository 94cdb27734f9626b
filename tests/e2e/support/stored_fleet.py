"""A local fleet that an earlier build has stored in `scripts/stored`."""

import datetime
import json
import os
import runpy
import tarfile
from pathlib import Path

import pytest
from support.fleet import BLUEPRINT, Fleet
from support.stored import STORED, set_clock

ORIGINAL_DIRECTORY = "/srv/bulkhead"
# Nodes know each other by their addresses, so a fleet needs its original ports. The oldest description omits them.
DEFAULT_PORT = 9600


def unpack(commit, directory):
    """Extracts a data directory, and points its configurations and links at the new location."""
    with tarfile.open(STORED / f"{commit}.tar.xz") as archive:
        for member in archive:
            member.linkname = member.linkname.replace(ORIGINAL_DIRECTORY, directory)
            archive.extract(member, directory, filter="tar")
    for path in Path(directory).rglob("*"):
        if path.suffix in (".toml", ".json"):
            path.write_text(path.read_text().replace(ORIGINAL_DIRECTORY, directory))


class StoredFleet(Fleet):
    """Runs an hour after it was stored, so that its messages, locks and backups never expire."""

    def __init__(self, programs, commit, monkeypatch):
        self.description = STORED / f"{commit}.json"
        self.contents = json.loads(self.description.read_text())
        stored_at = self.contents["accounts"][0]["store"]["objects"]["chunk"]["modified"]
        set_clock(monkeypatch, datetime.datetime.fromisoformat(stored_at) + datetime.timedelta(hours=1))

        super().__init__(programs, self.contents.get("port", DEFAULT_PORT))
        self.stored_data = self.data
        unpack(commit, self.data)

    def start(self):
        self.run("dev", "up", "--uncertified", "--port", self.port, "--blueprints", BLUEPRINT.parent)

    def compare(self):
        """Runs `compare.py` in this process, because `time.sleep` fails under libfaketime."""
        arguments = [self.description, self.s3_url, f"{self.programs}/bulkhead", self.data, self.stored_data]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("sys.argv", ["compare.py", *arguments])
            patch.setenv("AWS_CONFIG_FILE", os.devnull)
            try:
                runpy.run_path(str(STORED / "compare.py"))
            except SystemExit as result:
                assert not result.code, result.code

    def compare_backup(self):
        """Replaces the fleet with an empty one, into which `compare.py` restores the stored backup."""
        self.run("dev", "down")
        self.data = f"{self.dir}/restored"
        self.start()
        self.compare()
