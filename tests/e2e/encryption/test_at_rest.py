"""Encryption at rest: the contents of a cell's disks, and its root keys."""

import pytest
from support.fleet import blueprint, one_cell

pytestmark = blueprint(checkpoint_log_bytes=1 << 20, scrub_seconds=60)


@one_cell
def test_no_file_contains_plaintext_after_a_compaction_and_a_crash(fleet):
    # An undo log would keep the deleted data, and no extent would be compacted.
    fleet.run("setting", "set", "cell.undo-days", 0, "--expected-version", 1, "--bake-seconds", 0)
    fleet.script("at_rest", "marks")


# In CI, test_root_keys.py and the guide to root keys rotate the root key.
@pytest.mark.release
# The cell must stay open to new accounts, however fast the machine sends requests.
@blueprint(gets_per_second=100_000, puts_per_second=20_000, bytes_per_second=1 << 30)
def test_no_request_fails_while_the_root_key_is_rotated(fleet):
    fleet.script("at_rest", "rotation")


@one_cell
def test_missing_or_wrong_root_key_is_reported_at_startup(fleet):
    fleet.script("at_rest", "wrong_keys")


def test_vault_outage_affects_only_keys_that_are_not_in_memory(fleet):
    fleet.script("at_rest", "vault")
