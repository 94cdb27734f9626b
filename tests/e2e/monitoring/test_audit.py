"""The search of tenants' requests across moves and outages."""


def test_the_audit_search_finds_requests_from_before_a_move_and_fails_when_it_is_incomplete(fleet):
    account = fleet.account("a")
    account.bucket("photos")
    first = account.cell()
    fleet.run("account", "move", account.id)
    search = ["audit", "--requests", "--account", account.id]
    assert "CreateBucket" in fleet.run(*search).stdout

    fleet.nodes("kill", first)
    assert f"INCOMPLETE  node {first}-1" in fleet.fails(*search)
