"""A standalone server in a temporary directory."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

from support.fleet import DEADLINE_SECONDS, Account, Fleet, wait

ROOT_USER = "minioadmin"
ROOT_PASSWORD = "minio-secret"
ROOT_VARIABLES = {"MINIO_ROOT_USER": ROOT_USER, "MINIO_ROOT_PASSWORD": ROOT_PASSWORD}


class Server(Fleet):
    """`bulkhead server`. It has the methods of a fleet, as far as they apply to one process."""

    def __init__(self, programs):
        super().__init__(programs)
        self.uses_cell_endpoint = False
        self.log_file = Path(self.dir, "server.log")
        self.ready_file = Path(self.dir, "ready")
        self.console_url = f"http://127.0.0.1:{self.port + 1}"
        self.process = None

    def spawn(self, *options, variables=ROOT_VARIABLES, **process_options):
        """Starts the server without waiting for it."""
        command = [f"{self.programs}/bulkhead", "server", self.data, "--address", self.s3_address, *map(str, options)]
        env = {"PATH": os.environ["PATH"], "BULKHEAD_READY_FILE": str(self.ready_file)} | self.env | variables
        self.ready_file.unlink(missing_ok=True)
        with open(self.log_file, "a") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.process = subprocess.Popen(command, env=env, cwd=self.dir, **streams, **process_options)

    def start(self, *options, variables=ROOT_VARIABLES):
        self.spawn(*options, variables=variables)
        wait("the server to be ready", lambda: self.ready_file.exists() or self.process.poll() is not None)
        assert self.process.poll() is None, self.logs()

    def refuses_to_start(self, *options, variables=ROOT_VARIABLES):
        """Starts a server that must exit with an error, and returns its output."""
        self.log_file.unlink(missing_ok=True)
        self.spawn(*options, variables=variables)
        assert self.process.wait(DEADLINE_SECONDS) != 0, self.logs()
        return self.logs()

    def stop(self, stop_signal=signal.SIGTERM):
        """Returns the server's exit status."""
        self.process.send_signal(stop_signal)
        return self.process.wait(DEADLINE_SECONDS)

    def down(self):
        for other in self.others:
            other.down()
        if self.process:
            self.stop(signal.SIGKILL)
            print(self.logs()[-10_000:])
        shutil.rmtree(self.dir, ignore_errors=True)
        self.port_guard.close()

    def logs(self):
        return self.log_file.read_text(errors="replace")

    def root(self, user=ROOT_USER, password=ROOT_PASSWORD):
        """The account of the root credentials."""
        account_id = self.json("account", "show", "root")["account_id"]
        return Account(self, {"account_id": account_id, "access_key_id": user, "secret_access_key": password})

    def dev_account(self):
        return self.root()
