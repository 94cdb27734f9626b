"""Python runs this file at the start of each client and script, because `run_tool` puts it on PYTHONPATH."""

import atexit
import gc

# With the default settings, aws-cli spends over a quarter of its CPU time searching its modules and models for garbage.
gc.set_threshold(100_000)
atexit.register(gc.freeze)
