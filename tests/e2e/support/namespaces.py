"""Runs commands with their own mounts, network and processes, all of which end with the command."""

import subprocess

import pytest

UNSHARE = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]


def require_namespaces():
    if subprocess.run([*UNSHARE, "true"], check=False, capture_output=True).returncode:
        pytest.skip("creating namespaces requires root")


def isolated(*command):
    """Wraps a command so that it runs in new namespaces, or skips the test if that is not permitted."""
    require_namespaces()
    return [*UNSHARE, *command]
