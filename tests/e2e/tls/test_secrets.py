"""A stolen machine exposes one cell, and secrets can be replaced while the fleet serves."""

import os
import tempfile
from pathlib import Path

import pytest
from support.errors import error
from support.fleet import Account, read, wait
from support.namespaces import isolated
from support.policies import allow, policy
from support.sessions import client
from support.standalone import Server
from support.tools import REPOSITORY, run_tool, script
from support.traffic import uninterrupted_writes


# The cells must pass their load tests, which other tests could starve. In CI, a stolen instance on AWS is revoked.
@pytest.mark.release
@pytest.mark.alone
@pytest.mark.timeout(1500, func_only=True)
def test_stolen_machine_is_confined_and_locked_out(programs, scratch):
    # A host refuses a file system in memory, which `scratch` may be.
    with tempfile.TemporaryDirectory(prefix="stolen-", dir="/var/tmp") as directory:
        command = isolated(*script("stolen_machine"), programs, directory)
        run_tool(*command, home=scratch, env={"PYTHONPATH": str(REPOSITORY / "tests/e2e")}, timeout=1400)


def test_standalone_server_rotates_its_secrets_and_keeps_its_data(programs):
    server = Server(programs)
    try:
        Path(server.backup_key).write_text(os.urandom(32).hex())
        os.mkdir(server.backups)
        fleet_file = Path(server.dir, "fleet.toml")
        fleet_file.write_text(f'[backups]\ntarget = "{server.backups}"\nkey = {{ file = "{server.backup_key}" }}\n')
        server.start("--file", fleet_file)
        root = server.root()
        root.bucket("kept")
        bodies = root.fill("kept", 2)
        session = client(root, root.client("sts").get_session_token()["Credentials"])

        with uninterrupted_writes(root):
            for _ in range(2):
                assert "recovery-file save" in server.run("secret", "rotate", "--all").stdout
        later = server.account("later")
        assert server.stop() == 0
        server.start("--file", fleet_file)

        root.assert_holds("kept", bodies)
        assert read(session, "kept", "k0") == bodies["k0"]
        later.s3.list_buckets()
    finally:
        server.down()


def test_transfer_keys_are_replaced_after_a_crash_and_transfers_continue(fleet, account):
    account.bucket("kept")
    bodies = account.fill("kept", 2)
    fleet.standby(account)
    assert "must be replaced by hand" in fleet.fails("secret", "rotate", "ca")
    fleet.run("secret", "rotate", "transfer-keys")

    other_cell = account.other_cell()
    fleet.nodes("kill", other_cell)
    fleet.run("secret", "rotate", "transfer-keys", "--wait", 0)
    wait("the other cells", lambda: fleet.json("secret", "list")["rotation"]["waiting_for"] == [f"cell {other_cell}"])
    fleet.control_plane("kill")
    fleet.nodes("start", other_cell)
    fleet.control_plane("start")
    wait("the end of the rotation", lambda: not fleet.json("secret", "list")["rotation"])

    bodies |= account.fill("kept", 1, prefix="later")
    fleet.run("account", "move", account.id, "--to", other_cell)
    fleet.caught_up()
    fleet.run("account", "failover", account.id, "--yes")
    account.assert_holds("kept", bodies)


def test_rekey_replaces_every_credential_and_no_restore_brings_one_back(fleet, account):
    account.bucket("kept")
    bodies = account.fill("kept", 1)
    iam = account.client("iam")
    iam.create_user(UserName="app")
    iam.put_user_policy(UserName="app", PolicyName="all", PolicyDocument=policy(allow("s3:*", "*")))
    trust = policy({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": account.id}})
    role = iam.create_role(RoleName="job", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    iam.put_role_policy(RoleName="job", PolicyName="all", PolicyDocument=policy(allow("s3:*", "*")))
    iam.put_user_policy(UserName="app", PolicyName="role", PolicyDocument=policy(allow("sts:AssumeRole", "*")))

    user_key = iam.create_access_key(UserName="app")["AccessKey"]
    session = client(account, user_key, "sts").assume_role(RoleArn=role, RoleSessionName="old")["Credentials"]
    old_clients = [account.s3, client(account, user_key), client(account, session)]
    assert all(read(s3, "kept", "k0") == bodies["k0"] for s3 in old_clients)
    fleet.standby(account)
    fleet.caught_up()
    fleet.nodes("kill", "c3")

    assert "--yes" in fleet.fails("account", "rekey", account.id)
    new_keys = fleet.json("account", "rekey", account.id, "--yes")["keys"]
    assert sorted(key["user"] or "" for key in new_keys) == ["", "app"]
    for key in new_keys:
        Account(fleet, account.key | key).assert_holds("kept", bodies)

    def old_credentials_are_refused():
        return all(read(s3, "kept", "k0") in ("InvalidAccessKeyId", "InvalidToken", "AccessDenied") for s3 in old_clients)

    wait("the old credentials to be refused", old_credentials_are_refused)

    # The standby has missed the rekey.
    fleet.nodes("kill", account.cell())
    fleet.nodes("start", "c3")
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))
    root = Account(fleet, account.key | fleet.json("key", "create", account.id))
    root.assert_holds("kept", bodies)
    assert old_credentials_are_refused()
    assert error(old_clients[2].list_buckets)


def test_fleet_file_cannot_bring_back_a_secret_after_a_rekey(fleet, scratch):
    secret_file, fleet_file = scratch / "secret", scratch / "fleet.toml"
    secret_file.write_text("the-stolen-secret")
    fleet_file.write_text('[accounts.team]\nemail = "team@example.org"\nkeys.team-key.secret = { file = "secret" }\n')
    wait("the newest format", lambda: fleet.run("apply", fleet_file))

    [new_key] = fleet.json("account", "rekey", "team@example.org", "--yes")["keys"]
    key = fleet.json("account", "show", "team@example.org") | new_key

    assert "secret of access key team-key was revoked" in fleet.run("apply", fleet_file).output
    assert "revoked" in fleet.fails("key", "create", key["account_id"], "--key-id", "other-key", "--secret-file", secret_file)
    assert error(Account(fleet, key | {"secret_access_key": "the-stolen-secret"}).s3.list_buckets) == "SignatureDoesNotMatch"

    secret_file.write_text("a-secret-that-is-new")
    fleet.run("apply", fleet_file)
    wait("the new secret", Account(fleet, key | {"secret_access_key": "a-secret-that-is-new"}).s3.list_buckets)


def test_rekey_revokes_secrets_that_no_key_has_any_more(fleet, scratch):
    secret_file, fleet_file = scratch / "secret", scratch / "fleet.toml"

    def apply(secret, key="keys.team-key"):
        secret_file.write_text(secret)
        fleet_file.write_text(f'[accounts.team]\nemail = "team@example.org"\n{key}.secret = {{ file = "secret" }}\n')
        return fleet.run("apply", fleet_file).output

    wait("the newest format", lambda: apply("the-replaced-secret"))
    apply("the-present-secret")
    apply("the-deleted-secret", "users.app.keys.app-key")
    fleet.run("user", "key", "delete", "team@example.org", "app", "app-key", "--yes")
    generated = fleet.json("key", "create", "team@example.org")
    old_secrets = ["the-replaced-secret", "the-deleted-secret", generated["secret_access_key"]]

    new_keys = fleet.json("account", "rekey", "team@example.org", "--yes")["keys"]
    [new_key] = [key for key in new_keys if key["access_key_id"] == "team-key"]
    account = Account(fleet, fleet.json("account", "show", "team@example.org") | new_key)
    fleet.run("account", "move", account.id, "--to", "c2" if account.cell() == "c1" else "c1")

    for secret in old_secrets:
        assert "secret of access key team-key was revoked" in apply(secret)
        assert "secret of access key other-key was revoked" in apply(secret, "users.other.keys.other-key")
        assert "revoked" in fleet.fails("user", "key", "create", account.id, "app", "--key-id", "app-key", "--secret-file", secret_file)

    assert "revoked" not in apply(new_key["secret_access_key"])
    account.s3.list_buckets()
    assert "create access key other-key" in apply("a-secret-that-is-new", "users.other.keys.other-key")


def test_suspended_account_can_be_rekeyed(fleet, account):
    wait("the newest format", lambda: fleet.run("key", "create", account.id, "--key-id", "chosen-key"))
    fleet.run("account", "suspend", account.id)

    chosen, generated = fleet.json("account", "rekey", account.id, "--yes")["keys"]
    fleet.run("account", "resume", account.id)

    assert generated["access_key_id"] is None
    wait("the new secret", Account(fleet, account.key | chosen).s3.list_buckets)
    assert error(account.s3.list_buckets) == "InvalidAccessKeyId"
