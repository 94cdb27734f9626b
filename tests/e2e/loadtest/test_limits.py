"""Short runs of the benchmarks of `make release-limits`, and of `make soak`. They judge no rates or latencies."""

import os

import pytest
from support.drills import drill

pytestmark = [pytest.mark.load, pytest.mark.unstarted]
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="small disks and memory caps need root")


@needs_root
def test_overwrites_beyond_the_free_space_are_not_refused(fleet):
    drill(fleet, "overwrites --standalone --disk 512MiB --until 256MiB --clients 2 --seconds 400")


@needs_root
def test_slow_transfers_all_succeed(fleet):
    drill(fleet, "slow-transfers --downloads 100 --uploads 100 --seconds 18 --any-speed")


@needs_root
def test_server_outlives_uploads_and_unfinished_requests_beyond_its_memory(fleet):
    drill(fleet, "memory-cap --uploads 30 --size 4MiB --unfinished 3000 --attempts 15")


@needs_root
@pytest.mark.release
def test_soak_verifies_objects_events_and_expiry(fleet):
    drill(fleet, "soak --private-cluster --seconds 20 --rounds 2 --percent 2 --any-speed")
