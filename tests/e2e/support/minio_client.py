"""MinIO's client, `mc`."""

import json
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from support.tools import CLIENTS, require, run_tool

MC = CLIENTS / "minio-client/bin/mc"


class Mc:
    """Runs `mc` in a directory of its own, with the alias `s3` for an account."""

    def __init__(self, account):
        self.home = Path(tempfile.mkdtemp(prefix="mc-", dir=account.fleet.dir))
        credentials = f"{account.key['access_key_id']}:{account.key['secret_access_key']}"
        self.env = {"MC_HOST_s3": f"http://{credentials}@{account.fleet.s3_address}"}

    def run(self, *words, check=True):
        return run_tool(MC, *words, home=self.home, cwd=self.home, env=self.env, check=check, timeout=120)

    def json(self, *words):
        """Returns one document for each line of output."""
        return [json.loads(line) for line in self.run("--json", *words).stdout.splitlines()]

    def fails(self, *words):
        """Returns the output of a command that must exit with an error."""
        process = self.run(*words, check=False)
        assert process.returncode != 0, process.stdout
        return process.stdout + process.stderr

    @contextmanager
    def background(self, *words):
        """Runs a command that does not end, and prints its output afterwards."""
        with tempfile.TemporaryFile("w+", dir=self.home) as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            env = self.env | {"HOME": str(self.home)}
            process = subprocess.Popen([require(MC), *words], cwd=self.home, env=env, **streams)
            try:
                yield
            finally:
                process.kill()
                process.wait()
                log.seek(0)
                print(log.read()[-5000:])
