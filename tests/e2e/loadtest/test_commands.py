"""Short runs of the commands of `bulkhead-loadtest` that inject no faults."""

import json

import pytest
from support.drills import drill
from support.fleet import one_cell
from support.standalone import ROOT_PASSWORD, ROOT_USER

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


def test_comparison_accepts_a_chosen_key_and_lists_objects_of_the_requested_size(server):
    connection = {"": server.s3_url, "-access-key-id": ROOT_USER, "-secret-access-key": ROOT_PASSWORD}
    sides = [f"--{side}{name}={value}" for side in "ab" for name, value in connection.items()]
    cases = "--operations list,delete --list-keys 3 --list-size 20KiB --delete-keys 3 --delete-size 20KiB --clients 2"
    server.loadtest("compare", *sides, *cases.split(), "--rounds=1", "--seconds=0.1", "--pause-ms=0")

    s3 = server.root().s3
    listings = [s3.list_objects_v2(Bucket=bucket["Name"])["Contents"] for bucket in s3.list_buckets()["Buckets"]]
    assert [[entry["Size"] for entry in listing] for listing in listings] == [[20 << 10] * 3] * 2


def measure(server, scratch, options):
    connection = ["--endpoints", server.s3_url, "--access-key-id", ROOT_USER, "--secret-access-key", ROOT_PASSWORD]
    results = scratch / "measure.json"
    process = server.loadtest("measure", *connection, *options.split(), "--rounds=1", "--pause-ms=0", "--json", results, check=False)
    return process, json.loads(results.read_text())[0]


def test_deletes_are_measured_for_the_requested_time(server, scratch):
    process, window = measure(server, scratch, "--operations delete --clients 16 --seconds 0.5")

    assert process.returncode == 0, process.stderr
    assert window["seconds"] >= 0.5


def test_measurement_with_refused_requests_fails(server, scratch):
    server.run("account", "quota", "root", "--bytes", "1KiB")

    process, window = measure(server, scratch, "--operations put --sizes 4KiB --clients 1 --seconds 1")

    assert window["errors"]
    assert process.returncode == 1
    assert "invalid" in process.stderr
