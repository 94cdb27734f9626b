"""A revocation reaches the backup target without a backup, and holds after a restore into a new fleet."""

import os
import signal
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from support.disasters import back_up, health
from support.errors import DENIED, OK, outcome
from support.fleet import Account, wait
from support.identities import create_user, with_key
from support.minio_client import Mc
from support.policies import allow, policy
from support.standalone import Server

UNKNOWN_KEY = "InvalidAccessKeyId"
WARNING = "they do not reach the backup target"


def decrypt_restrictions(fleet, name, record):
    """Follows docs/reference/backup-format.md."""
    master_key = bytes.fromhex(Path(fleet.backup_key).read_text())
    key = HKDFExpand(SHA256(), 32, f"files\0{os.path.dirname(name)}/restrictions".encode()).derive(master_key)
    return AESGCM(key).decrypt(record[:12], record[12:], name.encode()).decode()


def saved_restrictions(fleet, account):
    last = max(Path(fleet.backups, account.id).rglob("*.restrictions"), default=None)
    return decrypt_restrictions(fleet, str(last.relative_to(fleet.backups)), last.read_bytes()) if last else ""


def delete_key(account, name, user):
    key_id = user.key["access_key_id"]
    account.client("iam").delete_access_key(UserName=name, AccessKeyId=key_id)
    return key_id


def set_key(fleet, account, secret, *options):
    Path(fleet.dir, "secret").write_text(secret)
    fleet.run("key", "create", account.id, "--key-id", "chosen", "--secret-file", "secret", *options)
    return with_key(account, "chosen", secret)


def new_server(fleet):
    server = Server(fleet.programs)
    fleet.others.append(server)
    server.start(variables={"MINIO_ROOT_USER": "new-root", "MINIO_ROOT_PASSWORD": "new-root-secret"})
    return server


def restore_on_new_server(fleet, account, *target):
    server = new_server(fleet)
    server.run("backup", "target", *(target or [fleet.backups]), "--key-file", fleet.backup_key, "--drill-days", 0)
    server.run("backup", "restore", account.id, "--yes")
    return server


def access(user, server):
    return outcome(user.on(server).s3.list_objects_v2, Bucket="data")


def test_revocations_survive_an_outage_of_the_target_a_restart_and_the_loss_of_the_server(server):
    account, suspended = server.account("team"), server.account("suspended")
    account.bucket("data")
    account.s3.put_bucket_policy(Bucket="data", Policy=policy(allow("s3:GetObject", "arn:aws:s3:::data/*", Principal="*")))
    users = {name: create_user(account, name, policy(allow())) for name in ("kept", "deleted", "disabled", "demoted")}
    users["replaced"] = set_key(server, account, "the leaked secret")
    mc = Mc(account)
    mc.run("admin", "user", "add", "s3", "mc-user", "the-leaked-password")
    mc.run("admin", "policy", "attach", "s3", "readwrite", "--user", "mc-user")
    users["replaced with mc"] = with_key(account, "mc-user", "the-leaked-password")
    wait("the access", lambda: {access(user, server) for user in users.values()} == {OK})
    back_up(server, account)
    back_up(server, suspended)

    unmounted = Path(server.backups).rename(Path(server.dir, "unmounted"))
    iam = account.client("iam")
    iam.update_access_key(UserName="disabled", AccessKeyId=users["disabled"].key["access_key_id"], Status="Inactive")
    iam.delete_user_policy(UserName="demoted", PolicyName="own")
    account.s3.delete_bucket_policy(Bucket="data")
    set_key(server, account, "the new secret", "--replace")
    mc.run("admin", "user", "add", "s3", "mc-user", "the-new-password")
    server.run("account", "suspend", suspended.id)
    last_revocation = delete_key(account, "deleted", users["deleted"])
    wait("the warning", lambda: WARNING in health(server))

    server.stop(signal.SIGKILL)
    server.start()
    unmounted.rename(server.backups)
    wait("the revocations", lambda: last_revocation in saved_restrictions(server, account))
    wait("the suspension", lambda: "suspension" in saved_restrictions(server, suspended))
    wait("the end of the warning", lambda: WARNING not in health(server))
    server.stop(signal.SIGKILL)

    new = restore_on_new_server(server, account)
    new.run("backup", "restore", suspended.id, "--yes")

    wait("the account", lambda: access(users["kept"], new) == OK)
    expected = dict.fromkeys(users, UNKNOWN_KEY) | {"kept": OK, "disabled": DENIED, "demoted": DENIED}
    assert {name: access(user, new) for name, user in users.items()} == expected
    assert outcome(account.on(new).s3.get_bucket_policy, Bucket="data") == "NoSuchBucketPolicy"
    assert new.json("account", "show", suspended.id)["state"] == "suspended"


def test_rekey_reaches_a_target_in_compliance_mode(server):
    store = new_server(server).root("new-root", "new-root-secret")
    store.bucket("store", lock=True)
    Path(server.backup_key).write_text(os.urandom(32).hex())
    credentials = Path(server.dir, "credentials")
    credentials.write_text("new-root\nnew-root-secret\n")
    target = (f"{store.fleet.s3_url}/store", "--credentials-file", credentials, "--compliance")
    server.run("backup", "target", *target, "--key-file", server.backup_key, "--drill-days", 0)
    account = server.account("team")
    account.bucket("data")
    leaked = [account, create_user(account, "user", policy(allow())), set_key(server, account, "the leaked secret")]
    server.run("backup", "start", account.id)

    def saved_rekey():
        names = [entry["Key"] for entry in store.s3.list_objects_v2(Bucket="store", Prefix=account.id)["Contents"]]
        file = store.s3.get_object(Bucket="store", Key=(name := max(n for n in names if n.endswith(".restrictions"))))
        return '"rekey"' in decrypt_restrictions(server, name, file["Body"].read()) and file

    server.run("account", "rekey", account.id, "--yes")
    assert wait("the rekey", saved_rekey)["ObjectLockMode"] == "COMPLIANCE"
    server.stop(signal.SIGKILL)

    new = restore_on_new_server(server, account, *target)

    owner = Account(new, new.json("key", "create", account.id) | {"account_id": account.id})
    wait("the new key", lambda: access(owner, new) == OK)
    assert {access(user, new) for user in leaked} == {UNKNOWN_KEY}


@pytest.mark.load
def test_revocations_on_three_hosts_survive_the_loss_of_one_and_then_of_all(hosts):
    account = hosts.account("team")
    account.bucket("data")
    users = {name: create_user(account, name, policy(allow())) for name in ("kept", "deleted")}
    users["replaced"] = set_key(hosts, account, "the leaked secret")
    back_up(hosts, account)
    unmounted = Path(hosts.backups).rename(Path(hosts.dir, "unmounted"))
    set_key(hosts, account, "the new secret", "--replace")
    wait("the warning on every host", lambda: all(WARNING in health(hosts.on(name)) for name in hosts.hosts))

    # The first host has set up the fleet, so it is usually the leader.
    hosts["a"].stop()
    unmounted.rename(hosts.backups)
    survivor = account.on(hosts.on("b"))
    wait("the cell", lambda: survivor.client("iam").list_users())
    last_revocation = delete_key(survivor, "deleted", users["deleted"])
    wait("the revocations", lambda: last_revocation in saved_restrictions(hosts, account))
    hosts.stop()

    new = restore_on_new_server(hosts, account)

    wait("the account", lambda: access(users["kept"], new) == OK)
    assert [access(users[name], new) for name in ("deleted", "replaced")] == [UNKNOWN_KEY] * 2
