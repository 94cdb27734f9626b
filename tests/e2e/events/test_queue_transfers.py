"""Queues in moves, failovers and restores, and what the operator sees of a full queue."""

import json
import re
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError
from support.fleet import DEADLINE_SECONDS, wait
from support.signals import problems
from support.unsent import fail_over_without


class Queue:
    def __init__(self, account, name):
        self.sqs = account.client("sqs")
        self.url = self.sqs.create_queue(QueueName=name, Attributes={"VisibilityTimeout": "3600"})["QueueUrl"]
        self.arn = self.get("QueueArn")

    def get(self, name):
        return self.sqs.get_queue_attributes(QueueUrl=self.url, AttributeNames=[name])["Attributes"][name]

    def send(self, body):
        return self.sqs.send_message(QueueUrl=self.url, MessageBody=body)["MessageId"]

    def receive(self):
        """Receives all visible messages, and returns their receipt handles by body."""
        handles = {}
        while messages := self.sqs.receive_message(QueueUrl=self.url, MaxNumberOfMessages=10).get("Messages"):
            handles |= {message["Body"]: message["ReceiptHandle"] for message in messages}
        return handles

    def delete(self, handle):
        self.sqs.delete_message(QueueUrl=self.url, ReceiptHandle=handle)

    def release(self, handle):
        self.sqs.change_message_visibility(QueueUrl=self.url, ReceiptHandle=handle, VisibilityTimeout=0)

    def wait_until_served(self):
        assert wait("the queue", lambda: self.get("QueueArn")) == self.arn


def usage(fleet, account):
    return fleet.json("usage", account.id)["accounts"][0]["queues"]


def metric(fleet, cell, name):
    """The value of a gauge on each node of a cell that has it."""
    values = {}
    for node in fleet.json("cell", "show", cell)["nodes"]:
        with urllib.request.urlopen(f"http://{node['admin']}/metrics") as response:
            for value in re.findall(rf"^bulkhead_{name}\b.* (\S+)$", response.read().decode(), re.MULTILINE):
                values[f"{cell}-{node['node']}"] = float(value)
    return values


def move_while_busy(fleet, account, queue):
    """Returns the bodies that were sent during the move."""
    sent, moved = set(), threading.Event()

    def send():
        while not moved.wait(0.01):
            body = str(len(sent))
            wait("a send", lambda body=body: queue.send(body))
            sent.add(body)

    with ThreadPoolExecutor() as pool:
        sender = pool.submit(send)
        try:
            fleet.run("account", "move", account.id, "--to", account.other_cell(), "--wait", DEADLINE_SECONDS)
        finally:
            moved.set()
        sender.result()
    return sent


# In CI, test_queues.py moves messages with their receipts.
@pytest.mark.release
def test_messages_and_receipts_follow_an_account_without_buckets(fleet):
    account = fleet.account("a")
    queue, busy, home = Queue(account, "work"), Queue(account, "busy"), account.cell()
    large = "x" * (1 << 20)
    for body in ("leader", "move", "back", "standby", large):
        queue.send(body)
    handles = queue.receive()

    leader = wait("a leader", lambda: [node for node, leads in metric(fleet, home, "replica_leads").items() if leads])[
        0
    ]
    fleet.run("node", "kill", leader)
    queue.wait_until_served()
    queue.delete(handles["leader"])
    fleet.run("node", "start", leader)

    sent = move_while_busy(fleet, account, busy)
    assert account.cell() != home and set(busy.receive()) == sent
    queue.delete(handles["move"])
    busy.sqs.delete_queue(QueueUrl=busy.url)
    fleet.run("account", "moves", "undo", account.id)
    assert account.cell() == home and queue.receive() == {}
    queue.delete(handles["back"])
    wait("the deleted queue to be swept", lambda: usage(fleet, account)["messages"] == 2)
    fleet.run("account", "moves", "release", account.id)

    # The standby misses a deletion and a message.
    fleet.standby(account)
    unsent = []
    fail_over_without(fleet, account, lambda: (queue.delete(handles["standby"]), unsent.append(queue.send("unsent"))))
    queue.wait_until_served()
    queue.release(handles["standby"])
    fleet.nodes("start", home)
    fleet.caught_up()
    changes = [
        (one["what"], one.get("name"), one.get("version"))
        for one in fleet.json("account", "unsent", account.id)["changes"]
    ]
    assert changes == [("message deleted", None, None), ("message written", "work", *unsent)], changes
    assert "Unsent messages need no merge" in fleet.run("account", "unsent", account.id).output
    fleet.run("account", "failover", account.id, "--yes")
    queue.wait_until_served()
    queue.release(handles[large])
    assert account.cell() == home and set(queue.receive()) == {"standby", "unsent", large}

    assert "still has 3 queued messages" in fleet.fails("account", "delete", account.id)
    fleet.purge(account)
    for cell in (home, "c3"):
        wait(f"{cell} to be empty", lambda cell=cell: set(metric(fleet, cell, "cell_queue_bytes").values()) == {0})


def test_unsent_messages_are_copied_or_keep_the_old_cell_deposed(fleet):
    account = fleet.account("a")
    work, purged, deleted = (Queue(account, name) for name in ("work", "purged", "deleted"))
    bodies = {"x" * (1 << 20), *map(str, range(300))}
    fleet.standby(account)

    def write():
        late, never = Queue(account, "late"), Queue(account, "never")
        # The search finds the two queues and their messages in different pages.
        for body in bodies:
            work.send(body)
        for queue in (purged, deleted, late, never):
            queue.send("unsent")

    def wait_for_reason(queue):
        def states():
            return [
                one["state"]
                for one in fleet.json("account", "standby")
                if f"in queue {queue}:" in str(one) or one["state"] == "following"
            ]

        assert wait("the rescue", states) == ["deposed"]

    home = fail_over_without(fleet, account, write)
    work.wait_until_served()
    work.send("with another key of the account")
    work.sqs.purge_queue(QueueUrl=purged.url)
    work.sqs.delete_queue(QueueUrl=deleted.url)
    fleet.run("account", "quota", account.id, "--bytes", 100)
    fleet.nodes("start", home)
    wait_for_reason("late")
    assert set(work.receive()) == bodies | {"with another key of the account"}

    late = Queue(account, "late")
    wait_for_reason("never")
    assert set(late.receive()) == {"unsent"} and work.receive() == purged.receive() == {}
    (abandoned,) = fleet.json("account", "unsent", account.id, "--abandon", "--yes")["versions"]
    assert abandoned.endswith("in queue never")
    fleet.caught_up()


# In CI, the previous test recovers such a message, and the tests of the index copy one.
@pytest.mark.release
def test_largest_messages_survive_a_move_a_failover_and_a_restore(fleet):
    account = fleet.account("a")
    queue = Queue(account, "work")
    bodies = {str(n) * (1 << 20) for n in range(6)}
    for body in bodies:
        queue.send(body)

    fleet.run("account", "move", account.id, "--to", account.other_cell())
    fleet.run("account", "moves", "release", account.id)
    fleet.standby(account)
    fleet.run("account", "failover", account.id, "--yes")
    fleet.backup_target()
    fleet.run("backup", "start", account.id)
    fleet.purge(account)
    wait("the restore", lambda: fleet.run("backup", "restore", account.id))

    queue.wait_until_served()
    assert set(queue.receive()) == bodies


def test_a_full_queue_is_reported_and_a_restore_brings_its_messages_back(fleet):
    account = fleet.account("a")
    account.bucket("videos")
    queue = Queue(account, "uploads")
    grant = {
        "Effect": "Allow",
        "Principal": {"Service": "s3.amazonaws.com"},
        "Action": "sqs:SendMessage",
        "Resource": queue.arn,
    }
    queue.sqs.set_queue_attributes(
        QueueUrl=queue.url, Attributes={"Policy": json.dumps({"Version": "2012-10-17", "Statement": [grant]})}
    )
    rules = {"QueueConfigurations": [{"QueueArn": queue.arn, "Events": ["s3:ObjectCreated:*"]}]}
    account.s3.put_bucket_notification_configuration(Bucket="videos", NotificationConfiguration=rules)
    queue.delete(*queue.receive().values())
    fleet.backup_target()
    fleet.run("backup", "start", account.id)
    queue.send("encrypted")

    fleet.run("account", "quota", account.id, "--bytes", 20_000)
    bodies = account.fill("videos", 30, size=1)
    used, dropped = usage(fleet, account), int(queue.get("BulkheadDroppedMessages"))
    assert dropped > 0 and used["messages"] + dropped == 31 and used["bytes"] >= 2 * used["quota_bytes"] == 4000, (
        used,
        dropped,
    )
    assert re.search(rf"Currently in queues:\n.*\n.* {used['messages']} ", fleet.run("usage").stdout)
    try:
        queue.send("refused")
    except ClientError as error:
        assert "queues" in str(error), error
    else:
        raise AssertionError("a full queue accepted a message")
    wait("the losses in health", lambda: f"{dropped} messages dropped" in str(problems(fleet)))
    for kind in ("queues-full", "messages-lost"):
        problem = problems(fleet)[kind]
        assert (
            problem["severity"] == "warning"
            and account.id in problem["subject"]
            and "uploads" in problem["subject"] + problem["what"]
        )

    fleet.run("backup", "start", account.id)
    fleet.run("backup", "drill", account.id)
    queued = set(queue.receive())
    queue.sqs.purge_queue(QueueUrl=queue.url)
    wait("the purge to free the space", lambda: usage(fleet, account)["bytes"] == 0)
    queue.send("after the backup")
    wait("the warning to end", lambda: "queues-full" not in problems(fleet))

    fleet.purge(account)
    wait("the restore", lambda: fleet.run("backup", "restore", account.id))
    account.assert_holds("videos", bodies)
    # A redrive needs no room, and neither does a move.
    fleet.run("account", "move", account.id, "--to", account.other_cell())
    other = Queue(account, "other")
    policy = json.dumps({"deadLetterTargetArn": queue.arn, "maxReceiveCount": 5})
    other.sqs.set_queue_attributes(QueueUrl=other.url, Attributes={"RedrivePolicy": policy})
    queue.sqs.start_message_move_task(SourceArn=queue.arn, DestinationArn=other.arn, MaxNumberOfMessagesPerSecond=10)
    wait(
        "the redrive",
        lambda: queue.sqs.list_message_move_tasks(SourceArn=queue.arn)["Results"][0]["Status"] == "COMPLETED",
    )
    assert set(other.receive()) == queued and len(queued) == used["messages"]

    queue.sqs.delete_queue(QueueUrl=queue.url)
    account.fill("videos", 1, size=1)
    wait(
        "the undeliverable event in health",
        lambda: "1 message dropped because the destination does not exist" in str(problems(fleet)),
    )
