"""The console's HTTP API, without a browser."""

import base64
import gzip
import http.client
import io
import json
import os
import re
import ssl
import subprocess
import time
import zipfile
from pathlib import Path
from urllib.parse import parse_qsl, quote

import pytest
from support.acme_servers import Site
from support.console_client import (
    Console,
    Mock,
    bearer,
    router_command,
    sessions_in,
    start_router,
)
from support.fleet import dev_options, moment, one_cell, wait

ACCOUNTS = "/api/operator/v1/accounts"
SESSIONS = "/api/operator/v1/sessions"


@pytest.fixture
def site(fleet):
    with Site(fleet) as site:
        yield site


@one_cell
def test_console_listener(fleet, site):
    sessions = sessions_in(fleet.run("dev", "console").stdout.strip())
    assert all(0 < session["expires"] / 1000 - time.time() < 12 * 3600 for session in sessions.values())
    console = Console(fleet.port + 9, sessions["tenant"])
    for check in (assets, s3_requests, zip_contents, zip_failures, operator_guards, links_and_outages):
        check(fleet, console)
    for check in (invalid_settings, failover, providers):
        check(site)


def assets(fleet, console):
    page, s3_url = console.get("/"), f"http://127.0.0.1:{fleet.port}"
    assert page.headers["Content-Type"].startswith("text/html") and console.get("/callback?code=1").body == page.body
    policy = set(page.headers["Content-Security-Policy"].split("; "))
    assert {"default-src 'none'", "script-src 'self'", f"frame-src {s3_url}", "trusted-types 'none'"} <= policy
    assert gzip.decompress(console.get("/", {"Accept-Encoding": "br, gzip"}).body) == page.body
    assert console.get("/", {"Accept-Encoding": "gzip;q=0"}).body == page.body
    assert [console.get("/", {"If-None-Match": tag}).status for tag in (page.headers["ETag"], '"old"')] == [304, 200]
    assert {console.get(path).status for path in re.findall(r'"(/assets/[^"]+)"', page.body.decode())} == {200}
    for path in ("/assets/tsconfig.json", "/assets/../Cargo.toml", "/bucket/key"):
        missing = console.get(path)
        assert (missing.status, missing.headers["X-Content-Type-Options"]) == (404, "nosniff"), path
    config = console.get("/api/config")
    assert config.json == {"s3_url": s3_url, "operators": True, "providers": []} and config.headers["Date"]
    assert console.get("/", {"Host": "a; script-src *"}).status == 400
    assert b"must not share the origin" in console.get("/", {"Host": f"127.0.0.1:{fleet.port}"}).body


def s3_requests(_, console):
    console.put("/pages")
    stored = {"Content-Type": "text/html", "Content-Encoding": "gzip", "Content-Disposition": "inline"}
    console.put("/pages/a/../page", b"<p>", signed=stored, unsigned={"Cache-Control": "no-cache"})
    page = console.s3("GET", "/pages/a/../page")
    assert page.body == b"<p>" and {name: page.headers[f"x-console-{name}"] for name in stored} == stored
    assert [page.headers[name] for name in stored] == ["application/octet-stream", None, "attachment"]
    assert (page.headers["Cache-Control"], page.headers["x-console-cache-control"]) == ("no-store", None)
    assert console.s3("HEAD", "/pages/a/../page").headers["Content-Length"] == "3"
    assert console.get("/api/s3", {"x-console-target": "/pages/a/../page"}).status == 403
    for target in ("", "pages", "/pages/a#b"):
        assert console.get("/api/s3", {"x-console-target": target}).status == 400, target


def unzip(response):
    assert response.status == 200, response
    with zipfile.ZipFile(io.BytesIO(response.body)) as archive:
        assert len(set(archive.namelist())) == len(archive.namelist())
        return {name: archive.read(name) for name in archive.namelist()}


def zip_contents(fleet, console):
    wait("the undo log", lambda: fleet.json("account", "undo-log", "dev")["days"])
    console.put("/files")
    renamed = {
        "../up": "__/up",
        "/root": "_/root",
        "C:\\x.txt": "C__x (2).txt",
        "both": "both (3)",
        "data/": "data/_",
        "line\nbreak": "line_break",
    }
    kept = ["C__x.txt", "C__x (1).txt", "both/inner", " résumé +%20&?#.txt", ".hidden"]
    bodies = {key: key.encode() for key in [*renamed, *kept]} | {"big": os.urandom(5 << 20), "empty/": b"", "zero": b""}
    for key, body in (bodies | {"": b""}).items():
        console.put(quote(f"/files/my folder/{key}"), body)
    console.put("/files/outside", b"old")
    response = console.zip("files", "my folder/")
    assert response.headers["Content-Disposition"] == "attachment; filename*=UTF-8''my%20folder.zip"
    found = unzip(response)
    assert found == {renamed.get(key, key): body for key, body in bodies.items()}, list(found)
    alias = f"files-{re.sub('[-:]', '', moment()).lower()}-s3alias"
    console.put("/files/outside", b"new")
    assert unzip(console.zip(alias))["outside"] == b"old"


def zip_failures(_, console):
    console.deny_reads("files", "outside")
    for response, status, reason in [
        (console.zip("files", "outside"), 403, 'cannot read "outside"'),
        (console.zip("files", "missing/"), 404, "no objects"),
        (console.zip("missing"), 404, "NoSuchBucket"),
        (console.zip("files", session_token=""), 400, "session_token is required"),
        (console.zip("files", secret_access_key="wrong"), 403, "SignatureDoesNotMatch"),
        (console.zip("files", headers={"Sec-Fetch-Site": "same-site"}), 403, "another site"),
    ]:
        assert response.status == status and reason in response.body.decode(), response
        assert response.headers["Content-Type"].startswith("text/plain")
    try:
        console.zip("files")
    except http.client.IncompleteRead as error:
        assert b"PK\x05\x06\0\0\0\0" not in error.partial, "the partial file has an end record"
    else:
        raise AssertionError("a download with an unreadable object was not aborted")


def operator_guards(fleet, console):
    admin, machine = (bearer(Path(fleet.data, f"{name}.token").read_text().strip()) for name in ("admin", "machine"))
    session = bearer(console.request("POST", SESSIONS, "{}", admin).json["token"])
    assert [account["email"] for account in console.get(ACCOUNTS, session).json] == ["dev@localhost"]
    for headers in ({}, admin, machine, bearer("session:invalid")):
        assert console.get("/api/operator/v1/status", headers).status == 401
    for headers in ({}, machine):
        assert console.request("POST", SESSIONS, "{}", headers).status == 401
    for path in ("/metrics", "/readyz", "/v1/../metrics", "/v1/openapi.json", "/v1/openapi.json?a"):
        assert console.get(f"/api/operator{path}", session).status == 404, path


def links_and_outages(fleet, console):
    fleet.run("account", "suspend", "dev")
    wait("the suspension", lambda: console.s3("GET", "/").status == 403)
    options = ("--uncertified", "--port", fleet.port, "--blueprints", Path(fleet.dir, "blueprints"))
    printed = fleet.json("dev", "up", *options)["console"]
    assert list(sessions_in(printed["link"])) == ["operator"] and "account dev" in printed["warnings"][0]
    fleet.run("account", "resume", "dev")
    wait("the account", lambda: console.s3("GET", "/").status == 200)
    fleet.control_plane("stop")
    assert console.get(ACCOUNTS, bearer("session:any")).json["code"] == "unavailable"
    tenant = sessions_in(fleet.json("dev", "console")["link"])["tenant"]
    assert unzip(Console(console.port, tenant).zip("pages")) == {"a/__/page": b"<p>"}
    fleet.run("dev", "down")
    assert "bulkhead dev up" in fleet.fails("dev", "console")


def invalid_settings(site):
    local = 'listen = "127.0.0.1:9009"\n'
    provider = '[[console.providers]]\nname = "a"\nclient_id = "b"\nissuer = "https://id.test"\n'
    for settings, reason in [
        ('listen = "0.0.0.0:9009"', "console.plain_http = true"),
        ('listen = "127.0.0.1:S3_PORT"', "different ports"),
        (local + "tls = true", "add [s3_tls]"),
        (local + 's3_url = "http://localhost:9009"', "own address"),
        (local + 's3_url = "https://s3.test; script-src *"', "must be a URL"),
        (local + 'operator_networks = ["office"]', "must be an IP address"),
        (local + provider.replace("https", "http"), "must be an HTTPS URL"),
        (local + provider + 'scopes = ["email"]', "must include"),
        (local + provider + 'login_host = "id.test"', "login_host must be"),
        (local + provider + "login_port = 0", "nonzero"),
        (local + provider + 'refresh_parameters = { redirect_uri = "https://id.test" }', "must not contain"),
        (local + provider * 2, "twice"),
    ]:
        command = [*router_command(site, f"[console]\n{settings}"), "--check"]
        done = subprocess.run(command, check=False, capture_output=True, text=True)
        assert done.returncode and reason in done.stdout + done.stderr, done


def failover(site):
    first, second = Mock(site), Mock(site)
    second.responses["/v1/accounts"] = 200, {}
    headers = bearer("session:caller") | {"Idempotency-Key": "once", "Cookie": "name=value"}
    for method, failure, status in [
        ("POST", None, 502),
        ("POST", (503, {"code": "outcome_unknown", "message": ""}), 503),
        ("POST", (503, {"code": "unavailable", "message": ""}), 200),
        ("GET", None, 200),
    ]:
        first.responses["/v1/accounts"], first.requests, second.requests = failure, [], []
        stopped = next(site.ports)
        console = Console(start_router(site, 'operator_networks = ["127.0.0.1"]', [stopped, first.port, second.port]))
        response = console.request(method, ACCOUNTS, headers=headers)
        assert (response.status, len(first.requests), len(second.requests)) == (status, 1, status == 200), response
    assert [second.requests[0].headers[name] for name in headers] == ["Bearer session:caller", "once", None]
    assert (response.headers["Content-Type"], response.headers["Set-Cookie"]) == ("application/octet-stream", None)
    second.responses["/v1/sessions"] = 201, {}
    assert console.request("POST", SESSIONS, "{}").status == 201
    assert "Authorization" not in second.requests[-1].headers


def providers(site):
    mock, secret, settings = Mock(site), site.write("client.secret", "a:b\n"), ""
    base = f"http://127.0.0.1:{mock.port}"
    broken = {
        "issuer": {"issuer": base},
        "script": {"authorization_endpoint": "javascript:void(0)"},
        "plain": {"authorization_endpoint": "http://id.test/auth"},
        "large": {"padding": "x" * (1 << 20)},
    }
    working = {"basic": {}, "post": {"token_endpoint_auth_methods_supported": ["client_secret_post"]}}
    for name, changes in (working | broken).items():
        issuer = f"{base}/{name}"
        document = {"issuer": issuer, "authorization_endpoint": f"{base}/auth", "token_endpoint": f"{base}/token"}
        mock.responses[f"/{name}/.well-known/openid-configuration"] = 200, document | changes
        settings += f'[[console.providers]]\nname = "{name}"\nissuer = "{issuer}"\n'
        settings += f'client_id = "web"\nclient_secret_file = "{secret}"\n'
    console = Console(start_router(site, settings))
    config = console.get("/api/config").json
    assert config["providers"][0] == {"name": "basic", "issuer": f"{base}/basic", "client_id": "web"}
    assert not config["operators"] and console.request("POST", SESSIONS, "{}").status == 403

    def redeem(name, grant):
        return console.request("POST", f"/api/sso/{name}/token", json.dumps(grant))

    assert console.get("/api/sso/basic").json["authorization_endpoint"] == f"{base}/auth"
    mock.responses["/token"] = 200, {"id_token": "id", "access_token": "unused"}
    grant = {"code": "a&b", "code_verifier": "verifier", "redirect_uri": f"{base}/callback"}
    assert redeem("basic", grant).json == {"id_token": "id"}
    _discovery, exchange = mock.requests
    assert dict(parse_qsl(exchange.body)) == grant | {"grant_type": "authorization_code"}
    assert base64.b64decode(exchange.headers["Authorization"].removeprefix("Basic ")) == b"web:a%3Ab"
    mock.responses["/token"] = 400, {"error": "invalid_grant"}
    assert redeem("post", {"refresh_token": "expired"}).status == 401
    assert ("client_secret", "a:b") in parse_qsl(mock.requests[-1].body)
    assert redeem("basic", {"code": "without a verifier"}).status == 400
    assert {name: console.get(f"/api/sso/{name}").status for name in broken} == dict.fromkeys(broken, 502)


@one_cell
@dev_options("--mutual-tls", "--tls")
def test_the_console_serves_tls_and_believes_only_trusted_proxies(fleet, site):
    s3_port = next(site.ports)
    tls = f"{fleet.data}/tls"
    sessions = sessions_in(fleet.json("dev", "console")["link"])
    settings = f"""
        tls = true
        operator_networks = ["192.0.2.0/24"]
        [s3_tls]
        listen = "127.0.0.1:{s3_port}"
        certificates = [{{ certificate = "{tls}/s3.crt", key = "{tls}/s3.key" }}]
        [trusted_proxies]
        x_forwarded_for = ["127.0.0.1"]
        [tls]
        certificate = "{tls}/fleet.crt"
        key = "{tls}/fleet.key"
        ca = "{tls}/ca.crt"
    """
    trust = ssl.create_default_context(cafile=f"{tls}/s3-ca.crt")
    secure = Console(start_router(site, settings), sessions["tenant"], trust)
    plain = Console(fleet.port + 9, sessions["tenant"])
    assert secure.get("/api/config").json["s3_url"] == f"https://localhost:{s3_port}"
    office = {"X-Forwarded-For": "192.0.2.7", "X-Forwarded-Proto": "https"}
    operator = bearer(sessions["operator"]["token"])
    assert [secure.get(ACCOUNTS, operator | headers).status for headers in (office, {})] == [200, 403]

    plain.put("/guarded")
    plain.put("/guarded/key", b"data")
    wait("the routing table", lambda: secure.s3("GET", "/guarded/key").status == 200)
    conditions = {"Bool": {"aws:SecureTransport": "false"}}, {"IpAddress": {"aws:SourceIp": "192.0.2.7"}}
    plain.deny_reads("guarded", "*", *conditions)
    untrusted = {"X-Forwarded-Proto": "https"}
    for console, headers, status in [(secure, {}, 200), (secure, office, 403), (plain, untrusted, 403)]:
        assert console.s3("GET", "/guarded/key", unsigned=headers).status == status, headers
        assert console.zip("guarded", headers=headers).status == status, headers
