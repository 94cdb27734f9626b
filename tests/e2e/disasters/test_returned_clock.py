"""When a clock that was ahead is right again, everything works as before."""

import datetime
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
from botocore.exceptions import ClientError
from support.disasters import back_up
from support.fleet import moment, read, wait
from support.sessions import client
from support.standalone import Server
from support.stored import set_clock
from support.tools import REPOSITORY

RELEASE = "769d0e0a"


def in_days(days):
    return datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)


@contextmanager
def clock_ahead(fleet, days):
    """Restarts everything with a wrong clock, which the clients share. Leaves it stopped."""
    fleet.stop()
    with pytest.MonkeyPatch.context() as patch:
        fleet.env = set_clock(patch, in_days(days))
        fleet.start()
        yield
        fleet.stop()
    fleet.env = {}


def is_dated_now(account, key):
    return in_days(-0.01) < account.s3.head_object(Bucket="data", Key=key)["LastModified"] < in_days(0.01)


def receive(sqs, url):
    return {message["Body"] for message in sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10).get("Messages", [])}


class Tenant:
    """An account that is used before, during and after the jump."""

    def __init__(self, fleet):
        self.fleet, self.account = fleet, fleet.account("team")
        self.s3, self.sqs = self.account.s3, self.account.client("sqs")
        wait("the undo log", lambda: fleet.json("account", "undo-log", self.account.id)["days"] == 7)
        self.account.bucket("data")
        self.account.bucket("records", lock=True)
        self.url = self.sqs.create_queue(QueueName="work", Attributes={"VisibilityTimeout": "1"})["QueueUrl"]
        self.locked = self.put_locked()
        self.put("changed", b"before")
        self.before = moment()

    def put(self, key, body):
        self.s3.put_object(Bucket="data", Key=key, Body=body)

    def put_locked(self):
        lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": in_days(30)}
        return self.s3.put_object(Bucket="records", Key="k", **lock)["VersionId"]

    def session(self):
        return client(self.account, self.account.client("sts").get_session_token()["Credentials"])

    def write_during_jump(self):
        wait("a write", lambda: self.s3.put_object(Bucket="records", Key="k"))
        self.put("changed", b"during")
        self.put("new", b"during")
        self.sqs.send_message(QueueUrl=self.url, MessageBody="during")

    def rewind(self, at):
        wait("the rewind", lambda: self.fleet.run("account", "rewind", self.account.id, "--at", at, "--bucket", "data", "--yes"))
        return [read(self.s3, "data", key) for key in ("changed", "new")]

    def check_dates_locks_and_queue(self):
        wait("the dates to be corrected", lambda: is_dated_now(self.account, "new"))
        self.put("later", b"after")
        assert is_dated_now(self.account, "later")

        newest = self.put_locked()
        assert self.s3.list_object_versions(Bucket="records")["Versions"][0]["VersionId"] == newest
        for version in (self.locked, newest):
            with pytest.raises(ClientError, match="AccessDenied"):
                self.s3.delete_object(Bucket="records", Key="k", VersionId=version)

        for delivery in ("first", "second"):
            wait(f"the {delivery} delivery", lambda: "during" in receive(self.sqs, self.url))

    def check_rewinds(self):
        after = moment()
        self.put("changed", b"after")
        assert self.rewind(after) == [b"during", b"during"]
        assert self.rewind(self.before) == [b"before", "NoSuchKey"]


def wait_for_backup_dated_now(fleet):
    def is_current(backup):
        return backup["last"]["at"] < in_days(0.01).timestamp() * 1000 and backup["due"] < in_days(2).timestamp() * 1000

    wait("a new backup", lambda: all(map(is_current, fleet.json("backup", "list")["accounts"])))


def test_server_works_as_before_when_its_clock_returns(server):
    tenant = Tenant(server)
    rule = {"Status": "Enabled", "Filter": {"Prefix": "log"}, "Expiration": {"Days": 30}}
    tenant.s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": [rule]})
    tenant.put("log", b"log")
    back_up(server, tenant.account)

    with clock_ahead(server, 400):
        tenant.write_during_jump()
        back_up(server, tenant.account)

    # The latest backup is dated in the future. It is restored from a copy of the target.
    replacement = Server(server.programs)
    server.others.append(replacement)
    shutil.copytree(server.backups, replacement.backups)
    replacement.start()
    replacement.run("backup", "target", replacement.backups, "--key-file", server.backup_key, "--drill-days", 0)
    replacement.run("backup", "restore", tenant.account.id, "--yes")
    wait("the restored dates to be corrected", lambda: is_dated_now(tenant.account.on(replacement), "new"))

    server.start()
    tenant.check_dates_locks_and_queue()
    assert read(tenant.s3, "data", "log") == b"log"
    tenant.check_rewinds()
    wait_for_backup_dated_now(server)


@pytest.mark.release
def test_session_from_a_jump_does_not_work_again_on_its_date(server):
    tenant = Tenant(server)
    with clock_ahead(server, 100):
        tenant.write_during_jump()
        session = tenant.session()
        assert read(session, "data", "new") == b"during"

    server.start()
    wait("the dates to be corrected", lambda: is_dated_now(tenant.account, "new"))
    assert read(session, "data", "new") == "ExpiredToken"

    with clock_ahead(server, 100):
        assert read(tenant.s3, "data", "new") == b"during"
        assert read(session, "data", "new") == "InvalidToken"


@pytest.mark.release
def test_three_servers_work_as_before_when_their_time_source_returns(hosts):
    tenant = Tenant(hosts)
    # Their certificates are valid for a year.
    with clock_ahead(hosts, 400):
        tenant.write_during_jump()

    hosts.start()
    tenant.check_dates_locks_and_queue()
    tenant.check_rewinds()


@pytest.mark.release
@pytest.mark.unstarted
def test_server_that_the_last_release_left_in_the_future_is_repaired(server):
    new = server.programs
    server.programs = str(Path(subprocess.check_output([REPOSITORY / ".ci/earlier-build", RELEASE], text=True).strip(), "debug"))
    server.start()
    tenant = Tenant(server)
    back_up(server, tenant.account)
    earlier_session = tenant.session()
    iam = tenant.account.client("iam")
    iam.create_user(UserName="ann")
    key = iam.create_access_key(UserName="ann")["AccessKey"]["AccessKeyId"]
    # The certificate that this issues is not valid yet when the clock returns.
    with clock_ahead(server, 300):
        tenant.write_during_jump()
        # This makes the old format drop the revocations of all earlier sessions.
        iam.delete_access_key(UserName="ann", AccessKeyId=key)
        back_up(server, tenant.account)

    server.programs = new
    server.start()
    wait("the confirmation", lambda: server.run("clock", "confirm"))
    wait("the report", lambda: "stored time" in server.run("health", check=False).stdout)
    sessions = [earlier_session, tenant.session()]
    assert [read(session, "data", "new") for session in sessions] == ["InvalidToken", b"during"]
    server.run("rollout", "finish")

    tenant.check_dates_locks_and_queue()
    assert [read(session, "data", "new") for session in sessions] == ["InvalidToken", b"during"]
    wait_for_backup_dated_now(server)
    after = moment()
    tenant.put("changed", b"after")
    assert tenant.rewind(after) == [b"during", b"during"]
