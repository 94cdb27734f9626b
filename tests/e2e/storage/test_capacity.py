"""Cells that are full."""

from support.coded import MIB
from support.fleet import blueprint, moment, one_cell, wait
from support.signals import problems
from support.traffic import Writer


@one_cell
@blueprint(bytes=64 * MIB, objects=1000, accounts=10)
def test_cell_that_is_full_of_copies_is_an_outage_but_keeps_undo_logs(fleet, account):
    fleet.run("account", "quota", account.id, "--bytes", "none")
    account.bucket("data")
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"])
    bodies = account.fill("data", 2, 2 * MIB)
    before = moment()
    account.s3.delete_object(Bucket="data", Key="k0")
    for number in range(31):
        account.s3.copy_object(Bucket="data", Key=f"copy{number}", CopySource="data/k1")

    writer = Writer(fleet.s3_url, account.key, "data/refused")

    def outage():
        assert writer.put() == "507 InsufficientStorage"
        return problems(fleet).get("requests-fail")

    problem = wait("the outage", outage)
    assert problem["severity"] == "outage" and "InsufficientStorage" in problem["what"]

    for number in range(2):
        account.s3.delete_object(Bucket="data", Key=f"copy{number}")
    wait("the recovery", lambda: writer.succeeds() and "requests-fail" not in problems(fleet))
    fleet.run("account", "rewind", account.id, "--at", before, "--yes")
    account.assert_holds("data", bodies)
