"""Unmodified clients of queues, topics and bucket notifications. `.ci/clients` installs them, and the tutorial in the guides covers boto3."""

import json
import os
import shutil
import signal
import subprocess
import tempfile
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
from support.errors import error
from support.fleet import NEAR, read, wait
from support.terraform import forget_provider_hash, plugin_option
from support.tools import CLIENTS, require, run_tool

pytestmark = [pytest.mark.shared, pytest.mark.any_endpoint, pytest.mark.any_fleet]

SOURCES = Path(__file__).resolve().parent / "clients"


class Tenant:
    """An account, and a directory and environment in which its clients know only the fleet."""

    def __init__(self, fleet, name):
        self.name, self.account, self.home = name, fleet.account(name), Path(fleet.dir, name)
        self.s3, self.sqs = self.account.s3, self.account.client("sqs")
        shutil.copytree(SOURCES, self.home)
        key, secret, host = self.account.key["access_key_id"], self.account.key["secret_access_key"], fleet.s3_address
        self.env = {
            f"AWS_ENDPOINT_URL{service}": f"http://{host}" for service in ("", "_S3", "_SQS", "_SNS", "_STS", "_IAM")
        } | {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "LANG": "C.UTF-8",
            "AWS_ACCESS_KEY_ID": key,
            "AWS_SECRET_ACCESS_KEY": secret,
            "AWS_REGION": NEAR,
            "AWS_DEFAULT_REGION": NEAR,
            "AWS_EC2_METADATA_DISABLED": "true",
            "CHECKPOINT_DISABLE": "1",
            "MC_HOST_fleet": f"http://{key}:{secret}@{host}",
            "NODE_PATH": f"{CLIENTS}/sqs-consumer/node_modules",
            "BUCKET": name,
        }

    def run(self, program, *arguments, fails=False):
        """Returns a program's output, or its error output if the program is expected to fail."""
        done = run_tool(program, *arguments, home=self.home, cwd=self.home, env=self.env, check=not fails)
        assert bool(done.returncode) == fails, done.stdout
        return done.stderr if fails else done.stdout

    @contextmanager
    def background(self, *command):
        """Yields a process, and a function that returns its complete lines of output or fails if the process has exited."""
        require(command[0])
        with tempfile.NamedTemporaryFile(dir=self.home) as log:
            process = subprocess.Popen(
                command,
                cwd=self.home,
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

            def lines():
                assert process.poll() is None, f"{command} exited"
                return [line.decode() for line in Path(log.name).read_bytes().split(b"\n")[:-1]]

            try:
                yield process, lines
            except AssertionError as error:
                error.add_note(Path(log.name).read_text()[-3000:])
                raise
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    def url(self, queue):
        return self.sqs.get_queue_url(QueueName=queue)["QueueUrl"]

    def messages(self, queue):
        """The number of messages that have not been deleted."""
        names = [f"ApproximateNumberOfMessages{state}" for state in ("", "NotVisible", "Delayed")]
        attributes = self.sqs.get_queue_attributes(QueueUrl=self.url(queue), AttributeNames=names)["Attributes"]
        return sum(int(attributes[name]) for name in names)


def object_keys(messages):
    return [
        record["s3"]["object"]["key"]
        for message in messages
        for record in json.loads(message["Body"]).get("Records", [])
    ]


@pytest.mark.release
def test_terraform_manages_queues_topics_and_notifications(fleet):
    tenant = Tenant(fleet, "sqs-terraform")
    tenant.env["TF_CLI_ARGS"] = "-no-color -input=false"
    terraform = partial(tenant.run, "terraform")
    terraform("init", plugin_option())
    forget_provider_hash(tenant.home)
    terraform("apply", "-auto-approve")
    terraform("plan", "-detailed-exitcode")

    for key in ("videos/a.txt", "videos/a.mp4", "images/b.png"):
        tenant.s3.put_object(Bucket="media", Key=key)
    messages = tenant.sqs.receive_message(QueueUrl=tenant.url("work"), MaxNumberOfMessages=10)["Messages"]
    assert sorted(object_keys(messages)) == ["images/b.png", "videos/a.mp4"], messages

    terraform("destroy", "-auto-approve")
    sns = tenant.account.client("sns")
    left = [
        tenant.sqs.list_queues().get("QueueUrls"),
        sns.list_topics()["Topics"],
        sns.list_subscriptions()["Subscriptions"],
    ]
    assert not any(left), left


# In CI, the guides to queues and topics use aws-cli, and Celery uses the query protocol.
@pytest.mark.release
@pytest.mark.parametrize(("protocol", "installation"), [("json", "awscli"), ("query", "sqs-query")])
def test_aws_cli_uses_queues_topics_and_notifications(fleet, protocol, installation):
    tenant = Tenant(fleet, f"sqs-cli-{protocol}")
    tenant.account.bucket(tenant.name)
    # Version 1 ignores the endpoint variables in `aws sqs`, and would call Amazon.
    run = partial(tenant.run, CLIENTS / installation / "bin/aws", "--endpoint-url", tenant.env["AWS_ENDPOINT_URL"])

    def aws(words, *more):
        return json.loads(run(*words.split(), *more) or "{}")

    statement = {
        "Effect": "Allow",
        "Principal": {"Service": ["s3.amazonaws.com", "sns.amazonaws.com"]},
        "Action": "sqs:SendMessage",
        "Resource": "*",
    }
    attributes = {"Policy": json.dumps({"Version": "2012-10-17", "Statement": [statement]}), "VisibilityTimeout": "600"}
    queue = (
        "--queue-url "
        + aws("sqs create-queue --queue-name work --tags team=video --attributes", json.dumps(attributes))["QueueUrl"]
    )
    assert aws(f"sqs list-queue-tags {queue}") == {"Tags": {"team": "video"}}
    arn = aws(f"sqs get-queue-attributes {queue} --attribute-names All")["Attributes"]["QueueArn"]
    topic = "--topic-arn " + aws("sns create-topic --name news")["TopicArn"]
    aws(f"sns subscribe {topic} --protocol sqs --notification-endpoint {arn}")
    rules = {"QueueConfigurations": [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}]}
    aws(
        f"s3api put-bucket-notification-configuration --bucket {tenant.name} --notification-configuration",
        json.dumps(rules),
    )

    text, city = '<a> & "ø"+', {"city": {"DataType": "String", "StringValue": "Tromsø"}}
    aws(f"s3api put-object --bucket {tenant.name} --key", "a b")
    aws(f"sns publish {topic} --message", text)
    aws(
        f"sqs send-message {queue} --message-body",
        f'{{"sent":\r\n{json.dumps(text)}}}',
        "--message-attributes",
        json.dumps(city),
    )
    messages = aws(f"sqs receive-message {queue} --max-number-of-messages 10 --message-attribute-names All")["Messages"]
    assert len(messages) == 4 and object_keys(messages) == ["a+b"], messages
    fields = {name: value for message in messages for name, value in json.loads(message["Body"]).items()}
    assert (fields["Event"], fields["Message"], fields["sent"]) == ("s3:TestEvent", text, text), fields
    assert [message["MessageAttributes"] for message in messages if "\r\n" in message["Body"]] == [city], messages

    entries = [{"Id": str(n), "ReceiptHandle": message["ReceiptHandle"]} for n, message in enumerate(messages)]
    assert len(aws(f"sqs delete-message-batch {queue} --entries", json.dumps(entries))["Successful"]) == 4
    assert tenant.messages("work") == 0
    aws(f"sqs delete-queue {queue}")
    output = run("sqs", "receive-message", *queue.split(), fails=True)
    assert "(AWS.SimpleQueueService.NonExistentQueue)" in output, output


@pytest.mark.parametrize(("protocol", "installation"), [("json", "celery"), ("query", "sqs-query")])
def test_celery_runs_every_task(fleet, protocol, installation):
    tenant = Tenant(fleet, f"celery-{protocol}")
    tenant.account.bucket(tenant.name)
    python = CLIENTS / installation / "bin/python"

    tenant.run(python, "tasks.py")
    with tenant.background(
        python, "-m", "celery", "--app=tasks", "worker", "--concurrency=1", "--prefetch-multiplier=20"
    ) as (_, lines):
        wait("the worker to acknowledge every task", lambda: lines() and tenant.messages("celery") == 0)
    results = {
        item["Key"]: read(tenant.s3, tenant.name, item["Key"])
        for item in tenant.s3.list_objects_v2(Bucket=tenant.name)["Contents"]
    }
    assert results == {str(n): str(n**2).encode() for n in range(12)}, results


def create_queue(tenant, name):
    """Returns the ARN of a new queue."""
    url = tenant.sqs.create_queue(QueueName=name)["QueueUrl"]
    return tenant.sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]


@pytest.mark.release
def test_ansible_manages_topics_and_publishes(fleet):
    tenant = Tenant(fleet, "ansible")
    tenant.run(CLIENTS / "ansible/bin/ansible-playbook", "topics.yml", "-e", f"queue={create_queue(tenant, 'work')}")

    messages = tenant.sqs.receive_message(QueueUrl=tenant.url("work"), MaxNumberOfMessages=10)["Messages"]
    assert sorted(json.loads(message["Body"])["Message"] for message in messages) == ["plain", "structured"]
    assert tenant.account.client("sns").list_topics()["Topics"] == []


def test_powertools_parses_events_and_envelopes(fleet):
    tenant = Tenant(fleet, "powertools")
    tenant.account.bucket(tenant.name)
    s3, sns, queue = tenant.s3, tenant.account.client("sns"), create_queue(tenant, "work")
    topic = sns.create_topic(Name="restores")["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue)
    rules = {
        "QueueConfigurations": [{"QueueArn": queue, "Events": ["s3:ObjectCreated:*"]}],
        "TopicConfigurations": [{"TopicArn": topic, "Events": ["s3:ObjectRestore:*"]}],
    }
    s3.put_bucket_notification_configuration(
        Bucket=tenant.name, NotificationConfiguration=rules, SkipDestinationValidation=True
    )

    at = {"Bucket": tenant.name, "Key": "k"}
    s3.put_object(**at, Body=b"1")
    assert error(s3.restore_object, **at) == "InvalidObjectState"
    s3.put_object(**at, Body=b"1", StorageClass="GLACIER")
    s3.restore_object(**at)

    received = tenant.sqs.receive_message(QueueUrl=tenant.url("work"), MaxNumberOfMessages=10, AttributeNames=["All"])
    (tenant.home / "messages.json").write_text(json.dumps(received["Messages"]))
    assert sorted(tenant.run(CLIENTS / "powertools/bin/python", "parse_messages.py").splitlines()) == [
        "s3.amazonaws.com ObjectCreated:Put None",
        "s3.amazonaws.com ObjectCreated:Put None",
        "sns.amazonaws.com ObjectRestore:Completed GLACIER",
        "sns.amazonaws.com ObjectRestore:Post None",
    ]
    for message in received["Messages"]:
        body = json.loads(message["Body"])
        assert uuid.UUID(message["MessageId"]).version == 4
        if "TopicArn" in body:
            assert body["Timestamp"] == json.loads(body["Message"])["Records"][0]["eventTime"]


def test_sqs_consumer_retries_extends_and_deletes(fleet):
    tenant = Tenant(fleet, "sqs-consumer")
    url = tenant.sqs.create_queue(QueueName="work", Attributes={"VisibilityTimeout": "600"})["QueueUrl"]
    assert tenant.run(CLIENTS / "nodejs/bin/node", "consumer.js", url) == "consumed\n"
    assert tenant.messages("work") == 0


def test_mc_watch_misses_nothing_while_it_is_stopped(fleet):
    tenant = Tenant(fleet, "watched")
    tenant.account.bucket("watched")

    def put(key):
        return tenant.s3.put_object(Bucket="watched", Key=key, Body=b"video")

    with tenant.background(CLIENTS / "minio-client/bin/mc", "--json", "watch", "--suffix=.mp4", "fleet/watched") as (
        mc,
        lines,
    ):

        def events():
            reports = [json.loads(line) for line in lines()]
            assert all(report["status"] == "success" for report in reports)
            return [
                (report["events"]["type"], report["events"]["path"].partition("/watched/")[2]) for report in reports
            ]

        # mc does not report that it has connected.
        wait("the first event", lambda: put("probe.mp4") and events())
        mc.send_signal(signal.SIGSTOP)
        # Each of these keys takes 3 KB in its event, so the events overflow the socket's receive buffer.
        keys = [f"a b+{n}/{'ø' * 490}.mp4" for n in range(500)]
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(put, ["ignored.txt", *keys]))
        mc.send_signal(signal.SIGCONT)
        tenant.s3.delete_object(Bucket="watched", Key=keys[0])
        removed = ("s3:ObjectRemoved:Delete", keys[0])
        wait("the last event", lambda: removed in events())
        seen = {event for event in events() if event[1] != "probe.mp4"}
        assert seen == {removed, *(("s3:ObjectCreated:Put", key) for key in keys)}, f"{len(seen)} events"
