"""`bulkhead apply` and `bulkhead export` on a fleet without hosts."""

import json
import os
from pathlib import Path

import pytest
from support.fleet import FAR, NEAR, Account, read, wait

TEAM = f"""
[accounts.team]
email = "team@example.org"
regions = ["{NEAR}"]
quota = {{ bytes = "10MiB", objects = "none" }}
limits = {{ write_requests = 500 }}

[accounts.team.buckets.declared-records]
object_lock = true
retention = {{ mode = "governance", days = 1 }}
policy = {{ file = "policy.json" }}

[accounts.team.buckets.declared-photos]
versioning = true
quota = {{ bytes = "3MiB" }}

[accounts.team.users.reader]
policies.read = '{{"Version": "2012-10-17", "Statement": {{"Effect": "Allow", "Action": "s3:Get*", "Resource": "*"}}}}'
"""
STATEMENT = {
    "Effect": "Allow",
    "Principal": {"AWS": "arn:aws:iam::{account}:user/reader"},
    "Action": "s3:ListBucket",
    "Resource": "arn:aws:s3:::declared-records",
}
OTHER_SECTIONS = """
[settings]
bake_seconds = 0
cell.compaction = "gentle"

[backups]
target = "declared-backups"
key = { file = "declared.key" }
drill_days = 0
"""


@pytest.fixture
def write(fleet):
    """Writes the fleet file next to the files that it refers to, and returns its path."""
    directory = Path(fleet.dir)
    (directory / "policy.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": [STATEMENT]}))
    (directory / "declared.key").write_text(os.urandom(32).hex())
    (directory / "declared-backups").mkdir()

    def write_file(text):
        (directory / "fleet.toml").write_bytes(text.encode())
        return directory / "fleet.toml"

    return write_file


def test_file_is_applied_once_and_absent_sections_change_nothing(fleet, write):
    file = write(TEAM + OTHER_SECTIONS)
    planned = fleet.json("apply", file, "--dry-run")["changes"]
    assert "team@example.org" not in fleet.run("account", "list").stdout

    applied = fleet.json("apply", file)
    assert applied["changes"] == planned
    team = Account(fleet, applied["accounts"][0])
    reader = Account(fleet, applied["user_keys"][0])
    wait("the account's key", lambda: team.s3.put_object(Bucket="declared-photos", Key="a", Body=b"a"))
    wait("the user's policy", lambda: read(reader.s3, "declared-photos", "a") == b"a")
    assert team.s3.get_bucket_versioning(Bucket="declared-photos")["Status"] == "Enabled"
    assert fleet.json("backup", "list")["scopes"] == ["all"]

    exported = fleet.run("export").stdout
    assert "declared-records" in exported and team.key["secret_access_key"] not in exported
    assert 'quota = { bytes = "3MiB" }' in exported
    windows_text = "\ufeff" + (TEAM + OTHER_SECTIONS).replace("\n", "\r\n")
    for text in (windows_text, exported, "", OTHER_SECTIONS):
        assert fleet.json("apply", write(text))["changes"] == [], text

    fleet.run("user", "key", "delete", team.id, "reader", reader.key["access_key_id"], "--yes")
    assert fleet.json("apply", write(TEAM))["user_keys"] == []
    fleet.run("account", "suspend", team.id)
    assert "No changes" in fleet.run("apply", write(TEAM)).stdout
    assert fleet.json("account", "show", team.id)["state"] == "suspended"


def test_invalid_file_changes_nothing_and_failed_run_prints_its_keys(fleet, write):
    valid = '[accounts.first]\nemail = "first@example.org"\n'
    for rest, expected in [
        (f'regions = ["{FAR}-nowhere"]', "line 3: accounts.first.regions"),
        ("[settings]\nspeed = 1", "line 4: settings.speed: no such setting"),
        ('[backups]\ntarget = "b"\nkey = { file = "missing" }', "line 5: backups.key: cannot read"),
        ("[console]", "line 3: console: this requires a fleet on hosts"),
    ]:
        assert expected in fleet.fails("apply", write(valid + rest))
    assert "first@example.org" not in fleet.run("account", "list").stdout

    rejected_by_cell = valid + """buckets.declared-bucket.policy = '{"Statement": {"Effect": "Perhaps"}}'"""
    done = fleet.run("apply", write(rejected_by_cell), "--json", check=False)
    report = json.loads(done.stdout)
    assert done.returncode == 1 and "line 3" in report["error"]
    assert report["accounts"][0]["secret_access_key"]
    assert fleet.json("apply", write(valid))["accounts"] == []


def test_outdated_file_restores_no_deleted_user_or_withdrawn_region(fleet, write):
    account = '[accounts.team]\nemail = "team@example.org"\n'
    team = Account(fleet, fleet.json("apply", write(account + "users.gone.key = false"))["accounts"][0])
    iam = team.client("iam")
    wait("the account's key", iam.list_users)
    iam.delete_user(UserName="gone")

    report = fleet.json("apply", write(account + "users.gone = {}\nusers.new = {}"))
    assert [user["UserName"] for user in iam.list_users()["Users"]] == ["new"]
    assert report["differences"] == ["account team: user gone does not exist"]

    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev", "--region", FAR)
    file = write(account + f'regions = ["{NEAR}", "{FAR}"]')
    fleet.run("apply", file)
    fleet.run("account", "regions", team.id, NEAR)
    assert "account team: the list of regions is not as declared" in fleet.json("apply", file)["differences"]
    assert "bulkhead account regions" in fleet.fails("apply", file, "--overwrite")


def test_unusable_backup_target_fails_every_run(fleet, write):
    file = write(OTHER_SECTIONS)
    fleet.run("apply", file)
    (file.parent / "declared.key").unlink()

    wait("the check of the target", lambda: fleet.json("backup", "list").get("warnings"))
    assert "cannot use the target" in fleet.run("apply", file, "--dry-run").stdout
    error = fleet.fails("apply", file)
    assert "fleet.toml, line 7" in error and "declared.key: No such file" in error
