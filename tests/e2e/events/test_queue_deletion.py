"""The deletion of accounts that have queues."""

from botocore.exceptions import ClientError
from support.fleet import one_cell, wait


@one_cell
def test_a_deletion_waits_for_the_cell_and_spares_queued_messages(fleet):
    account = fleet.account("a")
    sqs, home = account.client("sqs"), account.cell()
    urls = [sqs.create_queue(QueueName=f"{number:080}")["QueueUrl"] for number in range(1000)]
    try:
        sqs.create_queue(QueueName="excess")
    except ClientError as error:
        assert "limit of 1000 queues" in str(error), error
    else:
        raise AssertionError("an account has more than 1,000 queues")
    sqs.send_message(QueueUrl=urls[-1], MessageBody="kept")

    fleet.nodes("kill", home)
    output = fleet.fails("account", "delete", account.id)
    assert "will be finished in the background" in output, output
    fleet.nodes("start", home)
    wait("the cell to refuse", lambda: fleet.json("account", "show", account.id)["state"] == "suspended")
    fleet.run("account", "resume", account.id)
    messages = wait("the message", lambda: sqs.receive_message(QueueUrl=urls[-1], VisibilityTimeout=0).get("Messages"))
    assert [message["Body"] for message in messages] == ["kept"]
    fleet.purge(account)
