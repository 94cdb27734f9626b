"""Runs `bulkhead import`."""

import json
import os
import subprocess
from pathlib import Path

from support.fleet import DEADLINE_SECONDS

FAILED = 1
SKIPPED = 3


class Report:
    """The output of one command."""

    def __init__(self, process):
        self.status = process.returncode
        self.text = process.stdout + process.stderr
        # A command that fails as a whole prints no document.
        self.document = json.loads(process.stdout or "{}")

    def __getitem__(self, name):
        return self.document[name]

    def __repr__(self):
        return f"exit status {self.status}: {self.text}"

    def subjects(self, kind):
        """The subjects of the findings of one kind, one on each line."""
        return "\n".join(sorted({one["subject"] for one in self["findings"] if one["kind"] == kind}))

    def states(self):
        return {bucket["name"]: bucket["state"] for bucket in self["buckets"]}

    def changes(self):
        return sum(self["totals"][f"{verb}_versions"] for verb in ("copied", "deleted", "updated"))


class Importer:
    def __init__(self, account, source_url, source_key, *options):
        self.fleet = account.fleet
        self.account = account
        self.source_url = source_url
        self.options = list(options)
        self.env = {
            "BULKHEAD_SOURCE_ACCESS_KEY_ID": source_key["access_key_id"],
            "BULKHEAD_SOURCE_SECRET_ACCESS_KEY": source_key["secret_access_key"],
        }

    def words(self, verb, options):
        source = [] if verb == "cancel" else [self.source_url, *self.options]
        return [str(word) for word in ("import", verb, *source, "--account", self.account.id, *options, "--json")]

    def __call__(self, verb, *options, status=0):
        """Runs a command, which must exit with `status` unless that is None."""
        words = self.words(verb, options)
        report = Report(self.fleet.run(*words, check=False, env=self.env))
        print(f"$ bulkhead {' '.join(words)} [{report.status}]\n{report.text[-5000:]}")

        assert self.env["BULKHEAD_SOURCE_SECRET_ACCESS_KEY"] not in report.text
        assert status in (None, report.status), report
        return report

    def spawn(self, verb, *options):
        command = [f"{self.fleet.programs}/bulkhead", "--data", self.fleet.data, *self.words(verb, options)]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        return subprocess.Popen(command, env=os.environ | self.env, **streams)

    def wait(self, process):
        stdout, stderr = process.communicate(timeout=2 * DEADLINE_SECONDS)
        print(f"$ {' '.join(process.args)} [{process.returncode}]\n{stdout[-5000:]}{stderr[-5000:]}")
        return process.returncode

    def scan_drives(self, directory):
        """Passes the hidden keys of a MinIO drive to all later commands."""
        file = Path(self.fleet.dir, "hidden-keys")
        file.write_text(self.fleet.run("import", "scan-drives", directory).stdout)
        if file not in self.options:
            self.options += ["--hidden-keys", file]

    def finish(self, *options, status=0):
        """Runs `finish` for a test that is not about hidden keys."""
        unscanned = [] if "--hidden-keys" in self.options else ["--accept-unscanned-drives"]
        return self("finish", *unscanned, *options, status=status)

    def complete(self):
        """Runs the commands of a cutover. All of them must succeed."""
        self("run", "--locks", "--yes")
        self("verify", "--bytes")
        return self.finish("--yes")
