"""The features of a fleet on a standalone server, and what it says about its single copy."""

import json
import os
from pathlib import Path

import pytest
from botocore.exceptions import ClientError
from support import dedup
from support.console_client import Console, bearer
from support.fleet import compliance, moment, read, wait
from support.standalone import Server

ONE_COPY = "does not survive the loss of its disk"
# An offset within the first object of an extent or of a backup's pack file.
CHUNK_OFFSET = 200_000


def problems(server):
    return json.loads(server.run("health", "--json", check=False).stdout)["problems"]


def test_server_is_healthy_and_shown_as_standalone(server):
    wait("a healthy server", lambda: not problems(server))
    assert ONE_COPY in server.run("health").stdout
    assert [ONE_COPY in notice for notice in server.json("health")["notices"]] == [True]

    [cell] = server.json("cell", "list")
    assert (cell["cell"], cell["certificate"], len(cell["nodes"])) == ("standalone", "standalone", 1)
    for command in (["cell", "list"], ["cell", "show", "standalone"], ["fleet"]):
        assert "standalone (one copy)" in server.run(*command).stdout

    assert "needs no certificate" in server.fails("cell", "certificate", "standalone")
    assert "is standalone" in server.fails("node", "replace", "standalone-1", "--yes")
    server.fails("cell", "stamp", "--name", "c1", "--blueprint", "standalone")

    # The quota is larger than the disk.
    account = server.account("team", "--bytes", 1 << 50)
    assert account.cell() == "standalone"
    assert not any(server.json("account", "show", "root")["quota"].values())

    console = Console(server.port + 1)
    assert console.get("/").status == 200
    admin = bearer(Path(server.data, "admin.token").read_text().strip())
    session = bearer(console.request("POST", "/api/operator/v1/sessions", "{}", admin).json["token"])
    assert ONE_COPY in console.get("/api/operator/v1/health", session).json["notices"][0]


def test_versions_locks_events_rewinds_and_settings(server):
    root = server.root()
    s3, sqs = root.s3, root.client("sqs")
    root.bucket("locked", lock=True)
    locked = s3.put_object(Bucket="locked", Key="k", Body=b"first", **compliance())["VersionId"]
    s3.put_object(Bucket="locked", Key="k", Body=b"second")
    assert (read(s3, "locked", "k", VersionId=locked), read(s3, "locked", "k")) == (b"first", b"second")
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.delete_object(Bucket="locked", Key="k", VersionId=locked)

    url = sqs.create_queue(QueueName="events")["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    grant = {"Effect": "Allow", "Principal": {"Service": "s3.amazonaws.com"}, "Action": "sqs:SendMessage"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [grant | {"Resource": arn}]})
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": policy})
    rules = {"QueueConfigurations": [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}]}
    s3.put_bucket_notification_configuration(Bucket="locked", NotificationConfiguration=rules)
    s3.put_object(Bucket="locked", Key="announced")
    wait("the event", lambda: "announced" in str(sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10)))

    wait("the undo log", lambda: server.json("account", "undo-log", "root")["days"] == 7)
    root.bucket("plain")
    bodies, then = root.fill("plain", 2), moment()
    root.fill("plain", 3)
    server.run("account", "rewind", "root", "--at", then, "--bucket", "plain", "--yes")
    root.assert_holds("plain", bodies)
    assert read(s3, "plain", "k2") == "NoSuchKey"

    server.run("setting", "set", "cell.undo-days", 3, "--expected-version", 1, "--bake-seconds", 0)
    wait("the setting", lambda: server.json("account", "undo-log", "root")["days"] == 3)


def has_chunk(file):
    with file.open("rb") as opened:
        return any(os.pread(opened.fileno(), 64, CHUNK_OFFSET))


def overwrite(file):
    with file.open("r+b") as opened:
        os.pwrite(opened.fileno(), b"damage" * 8, CHUNK_OFFSET)


def test_backups_repair_damage_and_restore_onto_a_new_server(server):
    root = server.root()
    root.bucket("data")
    bodies = root.fill("data", 1) | root.fill("data", 1, size=100, prefix="small")
    server.backup_target()
    server.run("backup", "start", "--all")
    assert "Drill passed without a restore" in server.run("backup", "drill", "root").stdout

    # The target is on the server's own disk.
    wait("the warning", lambda: [problem["kind"] for problem in problems(server)] == ["backup-target-on-fleet-host"])

    root.s3.delete_object(Bucket="data", Key="small0")
    server.run("backup", "restore", "root", "--bucket", "data", "--key", "small0", "--yes")
    root.assert_holds("data", bodies)

    server.stop()
    [extent] = filter(has_chunk, Path(server.data).rglob("*.extent"))
    overwrite(extent)
    server.start()
    wait("the repair from the backup", lambda: read(root.s3, "data", "k0") == bodies["k0"])
    server.stop()

    new = Server(server.programs)
    server.others.append(new)
    new.start()
    new.run("backup", "target", server.backups, "--key-file", server.backup_key, "--drill-days", 0)
    new.root().bucket("own")
    new.root().s3.put_object(Bucket="own", Key="kept")
    assert "has its own root account" in new.fails("backup", "restore", "--all")
    new.root().s3.delete_object(Bucket="own", Key="kept")
    sqs = new.root().client("sqs")
    queue = sqs.create_queue(QueueName="own")["QueueUrl"]
    sqs.send_message(QueueUrl=queue, MessageBody="kept")
    assert "has its own root account" in new.fails("backup", "restore", "--all")
    [message] = sqs.receive_message(QueueUrl=queue)["Messages"]
    sqs.delete_message(QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])
    new.run("backup", "restore", "--all")
    root.on(new).assert_holds("data", bodies)

    new.stop()
    new.start()
    assert new.root().id == root.id
    root.on(new).assert_holds("data", bodies)


def test_drill_accepts_a_chain_with_every_kind_of_row(server):
    root = server.root()
    s3, sqs, iam, kms = root.s3, root.client("sqs"), root.client("iam"), root.client("kms")
    root.bucket("versions", versions=True)
    root.bucket("shared")
    dedup.enable(root, "shared")
    server.backup_target()
    shared_body = os.urandom(1 << 20)
    kms_key = kms.create_key()["KeyMetadata"]["KeyId"]

    def add_rows(name):
        """Returns a function that removes or replaces most of them."""
        version = s3.put_object(Bucket="versions", Key="k", Body=b"old")["VersionId"]
        marker = s3.delete_object(Bucket="versions", Key="k")["VersionId"]
        s3.put_object(Bucket="versions", Key="k", Tagging="a=b", ServerSideEncryption="aws:kms", SSEKMSKeyId=kms_key)
        s3.put_object(Bucket="shared", Key=name, Body=shared_body)
        s3.copy_object(Bucket="shared", Key=f"{name}-copy", CopySource=f"shared/{name}")
        root.bucket(name)
        s3.put_bucket_tagging(Bucket=name, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})

        uploads = [{"Bucket": bucket, "Key": "parts"} for bucket in ("versions", "shared")]
        for upload in uploads:
            upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        tags = [s3.upload_part(**upload, PartNumber=1, Body=shared_body)["ETag"] for upload in uploads]

        queues = [sqs.create_queue(QueueName=f"{name}-{number}")["QueueUrl"] for number in range(2)]
        for queue in queues * 2:
            sqs.send_message(QueueUrl=queue, MessageBody="message")
        iam.create_user(UserName=name)
        key = iam.create_access_key(UserName=name)["AccessKey"]["AccessKeyId"]

        def remove():
            for version_id in (version, marker):
                s3.delete_object(Bucket="versions", Key="k", VersionId=version_id)
            s3.delete_object(Bucket="shared", Key=name)
            s3.delete_bucket(Bucket=name)
            s3.complete_multipart_upload(**uploads[0], MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": tags[0]}]})
            s3.abort_multipart_upload(**uploads[1])
            sqs.receive_message(QueueUrl=queues[0])
            sqs.delete_queue(QueueUrl=queues[1])
            iam.delete_access_key(UserName=name, AccessKeyId=key)

        return remove

    def back_up_and_drill():
        server.run("backup", "start", "root")
        assert "Drill passed" in server.run("backup", "drill", "root").stdout

    remove_first = add_rows("first")
    back_up_and_drill()
    remove_second = add_rows("second")
    before_removal = moment()
    remove_first()
    back_up_and_drill()
    remove_second()
    server.run("account", "rewind", "root", "--at", before_removal, "--yes")
    back_up_and_drill()
    assert len({index.parent for index in Path(server.backups).rglob("*.index")}) == 1


def test_drill_finds_damage_in_the_backup(server):
    root = server.root()
    root.bucket("data")
    root.fill("data", 1)
    server.backup_target()
    server.run("backup", "start", "root")

    [pack] = Path(server.backups).rglob("*.pack")
    pack.chmod(0o600)
    overwrite(pack)
    assert "damaged" in server.fails("backup", "drill", "root")
