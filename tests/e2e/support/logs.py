"""Finds the logs of a fleet's processes."""

import fnmatch
import os
import re
from pathlib import Path

WARNING_LINES = 3


def find_logs(directory):
    # Unlike `Path.rglob`, this skips directories that vanish or whose paths are too long.
    for parent, _, names in os.walk(directory):
        # RocksDB's write-ahead logs have numbers for names.
        yield from (Path(parent, name) for name in names if name == "log" or fnmatch.fnmatch(name, "[!0-9]*.log"))


def last_warnings(log):
    lines = log.read_text(errors="replace").splitlines()
    return [line[:300] for line in lines if re.search("WARN|ERROR|panicked", line)][-WARNING_LINES:]
