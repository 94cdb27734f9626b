"""An account is not harmed by a neighbour that exceeds its limit, or whose request crashes nodes."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.fleet import wait
from support.processes import processes, wait_until_ready
from support.traffic import NO_RESPONSE, OK, Writer, repeating

WRITES_PER_SECOND = 50
SLOW_DOWN = "503 SlowDown"
POISON_REQUESTS = 50
# Longer than an election, and shorter than a node suspects a request.
OUTAGE_SECONDS_MAX = 30


@pytest.fixture
def neighbour(fleet, account):
    """A writer of another account in the cell of `account`."""
    fleet.run("cell", "close", account.other_cell())
    other = fleet.account("neighbour")
    assert other.cell() == account.cell()
    other.bucket("neighbour")
    return Writer(fleet.s3_url, other.key, "neighbour/key")


def flood(writers, seconds):
    """Offers ten times the limit, and counts the outcomes."""
    rate = 10 * WRITES_PER_SECOND / len(writers)
    with ThreadPoolExecutor(len(writers)) as pool:
        return sum(pool.map(lambda writer: writer.run(rate, seconds), writers), Counter())


@pytest.mark.alone
@pytest.mark.parametrize("machine", ["any", pytest.param("quiet", marks=pytest.mark.release)])
def test_account_far_over_its_limit_is_throttled_without_affecting_its_neighbour(fleet, account, neighbour, machine):
    account.bucket("noisy")
    writers = [Writer(fleet.s3_url, account.key, f"noisy/{number}") for number in range(50)]
    fleet.run("account", "limits", account.id, "--write-requests", WRITES_PER_SECOND)
    wait("the limit to take effect", lambda: SLOW_DOWN in flood(writers, 1))
    # A light load lets the account save up for a burst again.
    writers[0].run(per_second=1, seconds=2)

    outcomes = Counter()

    def has_written_several_bursts():
        outcomes.update(flood(writers, 3))
        return outcomes[OK] >= 5 * WRITES_PER_SECOND

    neighbour_outcomes = set()
    with repeating(lambda: neighbour_outcomes.add(neighbour.put())):
        started_at = time.monotonic()
        wait("the throttled account to make progress", has_written_several_bursts)
        seconds = time.monotonic() - started_at

    assert neighbour_outcomes == {OK}
    assert set(outcomes) == {OK, SLOW_DOWN}
    # The limit allows a burst of one second, and each node may admit one more request.
    assert outcomes[OK] <= WRITES_PER_SECOND * (seconds + 1) + 3
    # The nodes lend each other parts of the limit, and leave them unused if their messages are late.
    if machine == "quiet":
        assert outcomes[OK] >= min(0.6 * WRITES_PER_SECOND * seconds, outcomes.total() / 2)

    fleet.run("account", "limits", account.id, "--write-requests", "default")
    wait("a second without throttling", lambda: set(flood(writers, 1)) == {OK})


def start_with_fail_point(fleet, nodes):
    for node in nodes:
        fleet.run("node", "start", "--wait=0", node.name, env={"BULKHEAD_FAIL_POINT": "poison-request:1"})
    wait_until_ready(nodes)


def retried_writes(writer):
    """A context in which writes may fail only briefly, and only with errors that clients retry."""

    def attempt():
        outcome = writer.put()
        assert outcome in (OK, NO_RESPONSE) or outcome.startswith("5")
        return outcome == OK

    return repeating(lambda: wait("a harmless write", attempt, seconds=OUTAGE_SECONDS_MAX))


def test_a_poison_request_restarts_no_node_twice_and_neighbours_are_served(fleet, account, neighbour):
    cell = account.cell()
    account.bucket("sender")
    harmless = Writer(fleet.s3_url, account.key, "sender/harmless")
    poison = Writer(fleet.s3_url, account.key, "sender/poison", size=100, headers={"x-amz-meta-bulkhead-poison": "1"})
    for writer in (neighbour, harmless):
        wait("the router to know the bucket", writer.succeeds)

    # The control plane would restart crashed nodes without the fail point.
    fleet.control_plane("stop")
    fleet.nodes("stop", cell)
    start_with_fail_point(fleet, processes(fleet, cell=cell))

    outcomes = Counter()
    crashes = Counter()
    with retried_writes(neighbour), retried_writes(harmless):
        for _ in range(POISON_REQUESTS):
            outcomes[poison.put()] += 1
            crashed = processes(fleet, cell=cell, alive=False)
            crashes.update(node.name for node in crashed)
            start_with_fail_point(fleet, crashed)

    # The request may crash two nodes before the whole cell refuses it.
    assert list(crashes.values()) in ([1], [1, 1]), outcomes
    assert outcomes["403 RequestQuarantined"] > POISON_REQUESTS / 2, outcomes
    assert set(neighbour.run(per_second=20, seconds=3)) == {OK}
    assert set(harmless.run(per_second=5, seconds=1)) - {SLOW_DOWN} == {OK}
