"""Checks that Bulkhead behaves as AWS clients and other systems expect: run.py PROGRAMS [PART_OF_A_NAME ...]

The tests are written like the disaster tests, and use their runner. With CELL_ENDPOINT=1, clients connect to a node of
the first account's cell instead of the router.
"""

import runpy
import sys
from pathlib import Path

if __name__ == "__main__":
    here = Path(__file__).resolve().parent
    sys.path.append(str(here.parent / "disasters"))
    runpy.run_path(here.parent / "disasters" / "run.py")["main"](here, *sys.argv[1:])
