"""`finish` refuses to lose hidden keys or events, unless the operator accepts that loss by name."""

from imports.command import FAILED, SKIPPED
from imports.contents import Bucket, subscribe_queue
from imports.sources import WEBHOOK_NAME
from support.fleet import read, wait


def test_finish_needs_a_scan_of_the_drives(root, minio, importer):
    for name in ("accepted", "scanned"):
        bucket = Bucket(minio.root(), name)
        bucket.put("a")
        bucket.put("a/hidden")
    importer("run")

    report = importer("finish", "--yes", "--accept-skipped", status=FAILED)
    assert set(report.states().values()) == {"open"}
    assert "--accept-unscanned-drives" in report["refusals"][0]
    assert "--hidden-keys" in importer("verify", "--bytes")["not_compared"][0]

    importer("finish", "--yes", "--bucket", "accepted", "--accept-unscanned-drives")

    importer.scan_drives(minio.data)
    importer.options += ["--bucket", "scanned", "--identities"]
    importer("run")
    assert "not_compared" not in importer("verify", "--bytes").document
    importer("finish", "--yes")
    assert read(root.s3, "scanned", "a/hidden") == read(bucket.s3, "scanned", "a/hidden")


def test_finish_needs_a_confirmed_receiver_for_each_event_rule(server, root, minio, importer):
    rule = {"QueueArn": f"arn:minio:sqs::{WEBHOOK_NAME}:webhook", "Events": ["s3:ObjectCreated:*"]}
    Bucket(minio.root(), "data").s3.put_bucket_notification_configuration(
        Bucket="data", NotificationConfiguration={"QueueConfigurations": [rule]}
    )
    importer.scan_drives(minio.data)
    sns, sqs = root.client("sns"), root.client("sqs")

    def assert_refused():
        report = importer("finish", "--yes", "--accept-skipped", status=FAILED)
        assert (report.states(), report["targets_without_receiver"]) == ({"data": "open"}, [WEBHOOK_NAME])

    importer("run", status=SKIPPED)
    assert_refused()

    # The rule is imported with this queue as its target, but nobody is known to read it.
    sqs.create_queue(QueueName=WEBHOOK_NAME)
    importer("run")
    assert_refused()

    # Like a webhook that was written for MinIO, this one does not confirm its subscription.
    server.run("setting", "set", "cell.webhook-hosts", minio.s3_url, "--bake-seconds", 0)
    topic = sns.create_topic(Name=WEBHOOK_NAME)["TopicArn"]
    webhook = f"{minio.s3_url}/minio/health/live"
    wait("the allowed host", lambda: sns.subscribe(TopicArn=topic, Protocol="http", Endpoint=webhook))
    assert_refused()
    importer("finish", "--yes", "--accept-no-receiver", "another", status=FAILED)

    receiver = subscribe_queue(root, WEBHOOK_NAME)
    importer("finish", "--yes")
    root.s3.put_object(Bucket="data", Key="after-the-cutover")
    [message] = wait("the event", lambda: sqs.receive_message(QueueUrl=receiver).get("Messages"))
    assert "after-the-cutover" in message["Body"]
