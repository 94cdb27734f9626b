"""Short runs of the fault drills. The long runs, such as `make chaos`, also check how fast a cell recovers."""

import pytest
from support.drills import drill, power_cut_drill
from support.fleet import dev_options, one_cell

pytestmark = pytest.mark.load


@one_cell
@pytest.mark.release
def test_acknowledged_objects_survive_killed_processes(fleet):
    drill(fleet, "chaos --short --pause-max 30")


@one_cell
def test_racers_have_exactly_one_winner_while_leaders_die(fleet):
    drill(fleet, "racers --kill-leader --rounds 1")


@pytest.mark.unstarted
def test_acknowledged_objects_survive_power_cuts(fleet):
    power_cut_drill(fleet, "powercut --private-cluster --rounds 2")


@pytest.mark.unstarted
def test_router_and_control_plane_start_after_a_power_cut(fleet):
    # A cut may spare unsynced data, so one round is not enough.
    power_cut_drill(fleet, "powercut --private-cluster --outside-cells --rounds 12")


# In CI, the simulation crashes nodes between disk operations, and the power cuts below restart real ones.
@pytest.mark.release
@pytest.mark.unstarted
def test_acknowledged_objects_survive_crashes_at_named_points(fleet):
    # Only every third round uses a named point.
    drill(fleet, "crash --private-cluster --rounds 3")


# In CI, the simulation partitions a cell.
@pytest.mark.release
@pytest.mark.unstarted
def test_acknowledged_objects_survive_partitions(fleet):
    drill(fleet, "partition --private-cluster --rounds 1")


@pytest.mark.unstarted
def test_objects_stay_readable_with_one_node_down_and_another_damaged(fleet):
    drill(fleet, "corrupt --private-cluster --short")


@pytest.mark.unstarted
def test_cell_fills_to_its_declared_capacity_and_accepts_writes_after_deletions(fleet):
    drill(fleet, "fill --private-cluster --short")


@pytest.mark.release
@pytest.mark.unstarted
@pytest.mark.parametrize(
    "size",
    [
        pytest.param("--clients 2 --moves 1 --drain 2", id="small"),
        pytest.param("--clients 4 --moves 2 --drain 6", id="large"),
    ],
)
def test_nothing_is_lost_in_moves_under_load_with_crashes_and_in_a_drain(fleet, size):
    drill(fleet, f"moves --private-cluster {size} --faults 2 --undo-after 1 --any-speed")


# In CI, the fleet simulation checks the event of every upload under the same faults.
@pytest.mark.release
@pytest.mark.unstarted
def test_every_upload_has_its_event_despite_kills_and_a_move(fleet):
    drill(fleet, "events --private-cluster --uploads 500 --clients 4")


@dev_options("--tls", "--control-planes", 3)
def test_health_reports_each_fault_and_its_runbook_fixes_it(fleet):
    """Covers the faults that can be fixed within seconds."""
    drill(fleet, "runbooks --within 100 --only node,cell,router,control-plane,clock,certificate,stamp")
