"""A local fleet gives every node a cell endpoint, and shows it to operators and tenants."""

import os
import signal
from pathlib import Path

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from support.console_client import Console, sessions_in
from support.fleet import NEAR, wait
from support.sessions import connect, keys_of

IDENTITY_CALL = "Action=GetCallerIdentity&Version=2011-06-15"


def test_endpoint_setup(fleet):
    account = fleet.account("direct")
    assert account.key["endpoints"] and set(account.key["endpoints"]) <= configured(fleet, account)
    assert_served(fleet, account)
    for check in (tenant_lookup, hung_cell, replaced_node, configured_url, existing_directory):
        check(fleet, account)


def nodes(fleet, account):
    return [row for row in fleet.json("node", "list") if row["cell"] == account.key["cell"] and row["alive"]]


def configured(fleet, account, scheme="http"):
    listener = {"http": "endpoint", "https": "endpoint-tls"}[scheme]
    return {f"{scheme}://{node['addresses'][listener]}" for node in nodes(fleet, account)}


def shown(fleet, account_id):
    return set(fleet.json("account", "show", account_id).get("endpoints", []))


def assert_served(fleet, account, scheme="http", **options):
    urls = configured(fleet, account, scheme)
    assert len(urls) == 3 and len({url.split(":")[2] for url in urls}) == 1, urls
    wait("all endpoints", lambda: shown(fleet, account.id) == urls)
    for url in urls:
        connect(url, keys_of(account), **options).list_buckets()


def tenant_lookup(fleet, _):
    console = Console(fleet.port + 9, sessions_in(fleet.json("dev", "console")["link"])["tenant"])

    def look_up(target="/", body=IDENTITY_CALL, secret=console.key[1]):
        form = {"content-type": "application/x-www-form-urlencoded"}
        request = AWSRequest("POST", f"http://console.invalid{target}", form, body)
        SigV4Auth(Credentials(console.key[0], secret, console.key[2]), "sts", NEAR).add_auth(request)
        return console.request("POST", "/api/endpoints", body, {**request.headers, "x-console-target": target})

    assert set(look_up().json) & shown(fleet, "dev")
    assert look_up(secret="wrong").status == 403
    assert look_up(target="/bucket/key?select").json["code"] == "invalid"
    assert look_up(body="Action=GetSessionToken").json["code"] == "invalid"


def hung_cell(fleet, account):
    pids = [node["pid"] for node in nodes(fleet, account)]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        assert not shown(fleet, account.id)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def replaced_node(fleet, account):
    name = nodes(fleet, account)[-1]["name"]
    fleet.run("node", "stop", name)
    fleet.run("node", "replace", name)
    assert_served(fleet, account)


def configured_url(fleet, account):
    config = Path(fleet.data, "control-plane.toml")
    original = config.read_text()
    fleet.control_plane("stop")
    config.write_text('endpoint_url = "https://{region}.example.org"\n' + original)
    assert "must be an HTTP or HTTPS URL" in fleet.fails("node", "start", "control-plane-1")
    config.write_text('endpoint_url = "https://{account}.{cell}.example.org"\n' + original)
    fleet.control_plane("start")
    text = wait("the control plane", lambda: fleet.run("account", "show", account.id).stdout)
    assert f"https://{account.id}.{account.key['cell']}.example.org" in text


def existing_directory(fleet, account):
    fleet.run("dev", "down")
    for file in list(Path(fleet.data).rglob("*.endpoint.toml")):
        file.unlink()
    started = fleet.json("dev", "up", "--tls", "--blueprints", Path(fleet.dir, "blueprints"))
    assert started["endpoint"] == f"http://127.0.0.1:{fleet.port}"
    assert_served(fleet, account, "https", verify=started["tls"]["ca"])
