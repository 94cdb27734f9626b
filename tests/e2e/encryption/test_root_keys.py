"""Root keys in Vault: rotations, and tokens that expire."""

import json
import os
from pathlib import Path

from support.fleet import DEADLINE_SECONDS, wait
from support.vault import Vault


def jobs(fleet, cell):
    """The job `root keys` of each node that answers."""
    nodes = fleet.json("cell", "jobs", cell)
    return [job for node in nodes for job in (node.get("jobs") or {}).get("jobs", []) if job["job"] == "root keys"]


def wait_until_wrapped(fleet, cell, version):
    done = f'"vault transit/root" at version {version} wraps all keys'
    wait(f"{done} in {cell}", lambda: [job.get("doing") for job in jobs(fleet, cell)] == [done] * 3)


def unusable(fleet, cell=""):
    """What `health` reports about root keys."""
    health = json.loads(fleet.run("health", "--json", check=False).stdout)
    found = [problem for problem in health["problems"] if problem["kind"] == "root-key-unusable"]
    return " ".join(problem["what"] for problem in found if cell in problem["subject"])


def write_token(fleet, cells, token):
    for cell in cells:
        Path(fleet.data, "cells", cell, "vault.token").write_text(token)


def test_accounts_and_their_copies_survive_rotations_in_vault(fleet):
    vault, account = Vault(), fleet.account("a")
    account.bucket("files")
    bodies = account.fill("files", 2, size=1000)
    cells = first, second = account.cell(), account.other_cell()
    # The first cell keeps a copy of the account.
    fleet.run("account", "move", account.id, "--to", second, "--wait", DEADLINE_SECONDS)
    write_token(fleet, cells, vault.token)
    for cell in cells:
        entry = f'vault = {{ address = "{vault.address}", key = "root", token_file = "vault.token" }}'
        Path(fleet.data, "cells", cell, "root-keys.toml").write_text(f"[[key]]\n{entry}\n")
    for cell in cells:
        wait_until_wrapped(fleet, cell, 1)

    # The old version is withdrawn at once, so only the keys in memory can be rewrapped.
    vault.version = vault.min_decryption_version = 2
    for cell in cells:
        wait_until_wrapped(fleet, cell, 2)
    fleet.nodes("kill", second)
    fleet.nodes("start", second)
    account.assert_holds("files", bodies)

    # The first cell misses a rotation, and has no key in memory afterwards.
    fleet.nodes("kill", first)
    vault.version = vault.min_decryption_version = 3
    fleet.nodes("start", first)
    wait("health to report the old version", lambda: "min_decryption_version" in unusable(fleet))
    assert not any(job.get("doing", "").endswith("wraps all keys") for job in jobs(fleet, first))
    vault.min_decryption_version = 2
    wait_until_wrapped(fleet, first, 3)
    vault.min_decryption_version = 3

    # Six nodes renew once at their start, and then because the lease is short.
    renewals = vault.renewals
    wait("further renewals", lambda: vault.renewals > renewals + 6)
    vault.token = "second-token"
    wait("health to report the token", lambda: "has expired" in unusable(fleet))
    assert fleet.run("health", check=False).returncode == 2
    write_token(fleet, cells, vault.token)
    wait("the new token to be used", lambda: not unusable(fleet))

    # The cell changes to a key in a file while Vault, which still wraps the account's key, refuses it.
    fleet.nodes("kill", second)
    vault.token = "third-token"
    key = Path(fleet.data, "cells", second, "root-1.key")
    key.touch(mode=0o600)
    key.write_text(os.urandom(32).hex())
    key.with_name("root-keys.toml").write_text(f'[[key]]\nfile = "root-1.key"\n[[key]]\n{entry}\n')
    write_token(fleet, [first], vault.token)
    fleet.nodes("start", second)
    wait(
        "the change",
        lambda: [job.get("doing", "").startswith("changing to") for job in jobs(fleet, second)] == [True] * 3,
    )
    wait(
        "the leader to find the key unusable",
        lambda: any("root_key_unusable" in job["progress"] for job in jobs(fleet, second)),
    )
    wait("health to report the earlier key", lambda: unusable(fleet, second))
    write_token(fleet, [second], vault.token)
    account.assert_holds("files", bodies)
