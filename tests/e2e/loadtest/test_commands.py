"""Short runs of the commands of `bulkhead-loadtest` that inject no faults."""

import pytest
from support.drills import drill
from support.fleet import one_cell

pytestmark = pytest.mark.load


@one_cell
@pytest.mark.release
def test_racers_have_exactly_one_winner(fleet):
    drill(fleet, "racers")


# In CI, the unit test `ten_prefixes_touch_ten_entries_however_many_keys_they_fold` covers this.
@pytest.mark.release
@one_cell
def test_a_delimiter_listing_touches_as_many_keys_as_prefixes(fleet):
    drill(fleet, "listing --keys 5000 --page 500")


@one_cell
def test_large_object_needs_little_memory(fleet):
    drill(fleet, "bigobject --size 200MiB")


@one_cell
def test_growth_measures_a_bucket_and_resumes_only_from_existing_objects(fleet):
    growth = "growth --bucket growing --seconds 1 --clients 4"
    drill(fleet, f"{growth} --objects 100,1200")

    never_written = drill(fleet, f"{growth} --held 1000000000 --objects 1000000000", check=False)
    assert never_written.returncode != 0
    assert "NoSuchKey" in never_written.stderr

    drill(fleet, f"{growth} --held 1200 --objects 1300")


@one_cell
def test_benchmark_runs(fleet):
    drill(fleet, "bench --seconds 1 --sizes 4KiB,1MiB --clients 8")
