"""Access keys with a chosen id and secret, an expiry time or a policy."""

import datetime
import json
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import botocore.config
import pytest
from botocore.exceptions import ClientError
from support.fleet import DEADLINE_SECONDS, NEAR, Account, code, new_client, read, wait

OLD, NEW = "the old secret", "the n\u00e9w/secret"
ALL = {"Effect": "Allow", "Action": "*", "Resource": "*"}
NO_WRITES = {"Statement": [ALL, {"Effect": "Deny", "Action": "s3:Put*", "Resource": "*"}]}


def run_with_secret(fleet, *words, key_id, secret=OLD, check=True):
    options = ("--key-id", key_id, "--secret-env", "SECRET", "--json")
    done = fleet.run(*words, *options, env={"SECRET": secret}, check=check)
    assert secret not in done.output
    return done


def signer(fleet, account_id, key_id, secret=OLD):
    return Account(fleet, {"account_id": account_id, "access_key_id": key_id, "secret_access_key": secret})


def create_account(fleet, name, key_id):
    words = ("account", "create", "--name", name, "--email", f"{name}@example.org", "--region", NEAR)
    created = json.loads(run_with_secret(fleet, *words, key_id=key_id).stdout)
    fleet.choose_endpoint(created["cell"])
    account = signer(fleet, created["account_id"], key_id)
    wait("the chosen key", account.s3.list_buckets)
    return account


def set_key(account, key_id, *options, secret=OLD):
    done = run_with_secret(account.fleet, "key", "create", account.id, *options, key_id=key_id, secret=secret)
    return json.loads(done.stdout)["outcome"]


def outcome(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        return code(error)
    return "OK"


def session_client(fleet, service, credentials):
    return new_client(
        service,
        endpoint_url=fleet.s3_url,
        config=botocore.config.Config(s3={"addressing_style": "path"}),
        aws_access_key_id=credentials["AccessKeyId"],
        aws_secret_access_key=credentials["SecretAccessKey"],
        aws_session_token=credentials["SessionToken"],
    )


def create_role(account):
    iam = account.client("iam")
    trust = {"Effect": "Allow", "Principal": {"AWS": account.id}, "Action": "sts:AssumeRole"}
    role = iam.create_role(RoleName="admin", AssumeRolePolicyDocument=json.dumps({"Statement": [trust]}))
    iam.put_role_policy(RoleName="admin", PolicyName="all", PolicyDocument=json.dumps({"Statement": [ALL]}))
    return {"RoleArn": role["Role"]["Arn"], "RoleSessionName": "test"}


@pytest.mark.shared
def test_chosen_id_signs_requests_and_presigned_urls(fleet):
    key_id = "caf\u00e9 a/b@c:d"
    root = create_account(fleet, "chosen-forms", key_id)
    root.bucket("chosen-forms")
    root.s3.put_object(Bucket="chosen-forms", Key="k", Body=b"data")

    url = root.s3.generate_presigned_url("get_object", {"Bucket": "chosen-forms", "Key": "k"})
    with urllib.request.urlopen(url) as response:
        assert response.read() == b"data"
    assert [key["access_key_id"] for key in fleet.json("key", "list", root.id)] == [key_id]
    assert fleet.json("key", "find", key_id)["account_id"] == root.id

    for reserved in ("BKPROBE0000000000000", f"BKPURGE0{root.id}", "BK1AAAAAAAAAAAAAAAAA"):
        assert "reserved" in fleet.fails("key", "create", root.id, "--key-id", reserved)
    assert OLD not in fleet.run("audit", "--json").output


@pytest.mark.shared
def test_new_secret_ends_the_old_one_and_its_sessions(fleet):
    root = create_account(fleet, "chosen-rotation", "rotated")
    session = session_client(fleet, "s3", root.client("sts").get_session_token()["Credentials"])
    assert set_key(root, "rotated") == "unchanged"
    assert outcome(session.list_buckets) == "OK"
    assert run_with_secret(fleet, "key", "create", root.id, key_id="rotated", secret=NEW, check=False).returncode

    assert set_key(root, "rotated", "--replace", secret=NEW) == "changed"

    assert outcome(signer(fleet, root.id, "rotated", NEW).s3.list_buckets) == "OK"
    wait("the end of the old secret", lambda: outcome(root.s3.list_buckets) == "SignatureDoesNotMatch")
    wait("the end of the session", lambda: outcome(session.list_buckets) == "InvalidToken")


@pytest.mark.shared
def test_id_has_one_owner_and_is_free_after_deletion(fleet):
    accounts = [fleet.account(f"chosen-rival-{n}") for n in range(2)]

    def claim(account):
        return run_with_secret(fleet, "key", "create", account.id, key_id="contested", check=False).returncode == 0

    with ThreadPoolExecutor() as pool:
        results = list(pool.map(claim, accounts))
    assert sorted(results) == [False, True]

    winner, loser = accounts if results[0] else reversed(accounts)
    fleet.run("key", "delete", winner.id, "contested", "--yes")
    assert claim(loser)
    sts = signer(fleet, loser.id, "contested").client("sts")
    wait("the new owner", lambda: sts.get_caller_identity()["Account"] == loser.id)


@pytest.mark.shared
def test_policy_of_a_root_key_cannot_be_escaped(fleet, tmp_path):
    root = fleet.account("chosen-policy")
    root.bucket("chosen-policy")
    root.s3.put_object(Bucket="chosen-policy", Key="k", Body=b"data")
    root.client("iam").create_user(UserName="bob")
    role = create_role(root)
    (tmp_path / "policy.json").write_text(json.dumps(NO_WRITES))
    set_key(root, "restricted", "--policy-file", tmp_path / "policy.json")
    key = signer(fleet, root.id, "restricted")
    wait("the key", lambda: read(key.s3, "chosen-policy", "k") == b"data")

    sts = key.client("sts")
    for s3 in (key.s3, session_client(fleet, "s3", sts.get_session_token()["Credentials"])):
        assert outcome(s3.put_object, Bucket="chosen-policy", Key="k") == "AccessDenied"
    assert outcome(key.client("iam").create_access_key, UserName="bob") == "AccessDenied"
    assert outcome(sts.assume_role, **role) == "AccessDenied"
    assert outcome(sts.get_federation_token, Name="bob", Policy=json.dumps({"Statement": [ALL]})) == "AccessDenied"


@pytest.mark.shared
def test_nothing_outlives_an_expiring_key(fleet):
    root = fleet.account("chosen-expiry")
    role = create_role(root)
    run_with_secret(fleet, "user", "create", root.id, "bob", key_id="bobs-key")
    iam = root.client("iam")
    iam.put_user_policy(UserName="bob", PolicyName="all", PolicyDocument=json.dumps({"Statement": [ALL]}))
    expiry = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(minutes=30)).replace(microsecond=0)
    words = ("user", "key", "create", root.id, "bob", "--expires", expiry.isoformat())
    run_with_secret(fleet, *words, key_id="bobs-expiring-key")
    bob = signer(fleet, root.id, "bobs-expiring-key")

    first = wait("the key", lambda: bob.client("sts").assume_role(**role))["Credentials"]
    chained = session_client(fleet, "sts", first).assume_role(**role)["Credentials"]
    assert first["Expiration"] == chained["Expiration"] == expiry
    created = session_client(fleet, "iam", chained).create_access_key(UserName="bob")["AccessKey"]
    child = signer(fleet, root.id, created["AccessKeyId"], created["SecretAccessKey"]).client("iam")
    grandchild = child.create_access_key(UserName="bob")["AccessKey"]
    expiries = {key["access_key_id"]: key["expires_at"] for key in fleet.json("user", "key", "list", root.id, "bob")}
    assert expiries[created["AccessKeyId"]] == expiries[grandchild["AccessKeyId"]] == expiries["bobs-expiring-key"]
    assert expiries["bobs-key"] is None

    s3 = session_client(fleet, "s3", chained)
    s3.list_buckets()
    denial = json.dumps({"Statement": [{"Effect": "Deny", "Action": "*", "Resource": "*"}]})
    iam.put_user_policy(UserName="bob", PolicyName="disabled", PolicyDocument=denial)
    wait("the denial to reach the role session", lambda: outcome(s3.list_buckets) == "AccessDenied")

    iam.delete_access_key(UserName="bob", AccessKeyId="bobs-expiring-key")
    wait("the end of the role session", lambda: outcome(s3.list_buckets) == "InvalidToken")


@pytest.mark.shared
def test_ordinary_key_does_not_pass_on_its_expiry(fleet):
    root = fleet.account("ordinary-expiry")
    iam = root.client("iam")
    iam.create_user(UserName="bob")
    iam.put_user_policy(UserName="bob", PolicyName="all", PolicyDocument=json.dumps({"Statement": [ALL]}))
    key = fleet.json("user", "key", "create", root.id, "bob", "--days", "1")
    bob = signer(fleet, root.id, key["access_key_id"], key["secret_access_key"]).client("iam")

    created = bob.create_access_key(UserName="bob")["AccessKey"]["AccessKeyId"]

    expiries = {key["access_key_id"]: key["expires_at"] for key in fleet.json("user", "key", "list", root.id, "bob")}
    assert expiries[created] is None


@pytest.mark.shared
def test_fleet_file_changes_a_secret_but_brings_back_no_deleted_key(fleet, tmp_path):
    file = tmp_path / "fleet.toml"
    file.write_text("""
        [accounts.chosen-file]
        email = "chosen-file@example.org"
        keys.main = { id = "declared root", secret = { env = "SECRET" } }
        users.app.keys.declared-app = { secret = { env = "SECRET" }, expires = "2099-01-01" }
    """)

    def apply(secret):
        return json.loads(fleet.run("apply", file, "--json", env={"SECRET": secret}).stdout)

    created = apply(OLD)
    account_id = created["accounts"][0]["account_id"]
    assert created["user_keys"] == [] and OLD not in json.dumps(created)
    assert apply(OLD)["changes"] == []

    fleet.run("user", "key", "delete", account_id, "app", "declared-app", "--yes")
    changed = apply(NEW)
    assert changed["changes"] == ["account chosen-file: change access key declared root"]
    assert changed["differences"] == ["account chosen-file: access key declared-app does not exist"]
    fleet.choose_endpoint(created["accounts"][0]["cell"])
    wait("the new secret", signer(fleet, account_id, "declared root", NEW).s3.list_buckets)


def test_chosen_key_survives_a_move_and_the_loss_of_the_directory(fleet):
    root = create_account(fleet, "tenant", "wandering/key")
    root.bucket("data")
    bodies = root.fill("data", 1, size=10)

    target = root.other_cell()
    fleet.run("account", "move", root.id, "--to", target)
    wait("the move", lambda: root.cell() == target)
    root.assert_holds("data", bodies)

    fleet.lose_directory()
    fleet.run("control-plane", "recover", "--from-cells")
    assert fleet.json("key", "find", "wandering/key")["account_id"] == root.id
    root.assert_holds("data", bodies)


def test_restore_brings_back_neither_an_old_secret_nor_an_id_that_is_taken(fleet):
    root = create_account(fleet, "tenant", "kept")
    root.bucket("data")
    for key_id in ("rotated", "taken"):
        set_key(root, key_id)
    fleet.backup_target()
    fleet.run("backup", "start", root.id, "--wait", DEADLINE_SECONDS)
    set_key(root, "rotated", "--replace", secret=NEW)
    fleet.purge(root)
    rival = create_account(fleet, "rival", "taken")

    report = fleet.run("backup", "restore", root.id, check=False).output

    assert "access key taken" in report and "was disabled" in report, report
    wait("the kept key", root.s3.list_buckets)
    assert outcome(signer(fleet, root.id, "rotated").s3.list_buckets) != "OK"
    assert rival.client("sts").get_caller_identity()["Account"] == rival.id
    assert "already exists" in fleet.fails("key", "enable", root.id, "taken")

    set_key(root, "rotated", "--replace", secret=NEW)
    wait("the re-created key", signer(fleet, root.id, "rotated", NEW).s3.list_buckets)
