"""Routers share one ACME certificate and one back-off."""

import contextlib
import http.client
import json
import re
import ssl
import time
from pathlib import Path

from cryptography import x509
from support.acme_servers import (
    DAY,
    PROXIED_HOST,
    MockCa,
    Pebble,
    Site,
    ari_id,
    decode,
    key_pem,
    new_key,
    pem,
    proxy_to,
    sign,
)
from support.fleet import DEADLINE_SECONDS, one_cell, wait


class Router:
    """An additional router of the fleet."""

    def __init__(self, site, directory, *names, listen=None, ca_file=None, more=""):
        self.site, self.port, self.directory, self.names = site, next(site.ports), directory, names
        self.data = Path(site.fleet.dir, f"router-{self.port}")
        config = f"""
            data = "{self.data}"
            s3 = "127.0.0.1:{next(site.ports)}"
            admin = "127.0.0.1:{next(site.ports)}"
            control_plane = ["127.0.0.1:{site.fleet.port + 2}"]
            control_plane_token_file = "{site.fleet.data}/machine.token"
            [s3_tls]
            listen = "127.0.0.1:{self.port}"
            [s3_tls.acme]
            names = {json.dumps(names)}
            directory = "{directory}"
            account_key_file = "{site.account_key}"
            listen = "127.0.0.1:{listen or 0}"
            ca_file = "{ca_file or site.tls[0]}"
            {more}
        """
        self.config = site.write(f"{self.data.name}.toml", config)

    def inherit(self, age, lifetime=90 * DAY):
        """Saves a certificate that is `age` seconds old, as the builds did in which each router ordered its own."""
        key, renew_at = new_key(), int(time.time() + lifetime / 2 - age) * 1000
        self.inherited = sign(key, key.public_key(), self.names[0], -age, lifetime - age)
        self.data.mkdir()
        (self.data / "acme.pem").write_text(
            f"For {self.names[0]} from {self.directory}, renewed at {renew_at}\n{pem(self.inherited)}\n{key_pem(key)}"
        )
        return self

    def start(self, **env):
        self.process, self.log = self.site.spawn(
            self.data.name, [f"{self.site.fleet.programs}/bulkhead-router", "--config", self.config], **env
        )
        return self

    def stop(self):
        self.process.terminate()
        self.process.wait()

    def served(self):
        assert self.process.poll() is None, self.log.read_text()
        with contextlib.suppress(OSError):
            return x509.load_pem_x509_certificate(ssl.get_server_certificate(("127.0.0.1", self.port)).encode())

    def issued(self):
        """Waits for a certificate other than the self-signed one."""
        return wait(
            "a certificate", lambda: (found := self.served()) and "self signed" not in str(found.issuer) and found
        )

    def logs(self, pattern):
        return wait(f"{pattern} in the log", lambda: self.served() and re.search(pattern, self.log.read_text()))

    def state_id(self):
        return json.loads((self.data / "acme.json").read_text())[0]


def call(fleet, state_id, token=None, **swap):
    """Reads or replaces a shared state. Returns the status and the sealed state."""
    token = token or Path(fleet.data, "machine.token").read_text().strip()
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", fleet.port + 2)) as api:
        api.request(
            "PUT" if swap else "GET",
            f"/v1/acme/{state_id}",
            json.dumps(swap) if swap else None,
            {"Authorization": f"Bearer {token}"},
        )
        response = api.getresponse()
        return response.status, json.loads(response.read() or "{}").get("sealed")


@one_cell
def test_six_routers_share_one_order_from_pebble(fleet):
    with Site(fleet) as site:
        ca, names = Pebble(site), ("a.test", "b.test")
        binding = f'external_account = {{ key_id = "fleet", hmac_key_file = "{site.write("hmac.key", ca.hmac_key)}" }}'
        # The only router that the CA reaches cannot order.
        first = Router(
            site,
            ca.directory,
            *reversed(names),
            listen=ca.challenge_port,
            ca_file=site.write("empty.crt", ""),
            more=binding,
        ).start()
        wait("the first router", first.served)
        unbound = Router(site, ca.directory, *names).start()
        unbound.logs("requires external account binding")
        routers = [first, unbound] + [Router(site, ca.directory, *names, more=binding).start() for _ in range(4)]
        [certificate] = {router.issued() for router in routers}
        for router in routers:
            router.stop()

        _, sealed = call(fleet, first.state_id())
        fleet.run("control-plane", "backup", "snapshot")
        snapshot, secret = (
            Path(fleet.dir, "snapshot").read_bytes(),
            (first.data / "acme.pem").read_bytes().splitlines()[-3],
        )
        assert sealed.encode() in snapshot
        assert secret not in snapshot + decode(sealed)

        fleet.lose_directory()
        assert wait("a start without the control plane", first.start().served) == certificate
        fleet.run("control-plane", "recover", "--from-cells", "--wait", DEADLINE_SECONDS)
        sealed = wait("the router to store the state again", lambda: call(fleet, first.state_id())[1])
        assert call(fleet, first.state_id(), seen=sealed, sealed=sealed[::-1])[0] == 204
        assert Router(site, ca.directory, *names, more=binding).start().issued() == certificate
        assert ca.orders() == 1


@one_cell
def test_acme_renewals_and_rate_limits(fleet):
    with Site(fleet) as site:
        ca = MockCa(site)
        for check in (renewal_information, proxy, register, outage):
            check(site, ca)


def renewal_information(site, ca):
    calm, urgent, halfway = (
        Router(site, ca.directory, name).inherit(age * DAY)
        for name, age in [("calm.test", 1), ("urgent.test", 1), ("half.test", 46)]
    )
    ca.urgent.add(ari_id(urgent.inherited))
    ca.replaced.add(ari_id(halfway.inherited))
    routers = [router.start() for router in (calm, urgent, halfway)]
    wait("a request for renewal information", lambda: ari_id(calm.inherited) in ca.asked)
    routers.append(Router(site, ca.directory, "calm.test").start())
    assert routers[-1].issued() == calm.inherited
    wait("the renewals", lambda: {urgent.issued(), halfway.issued()} == set(ca.issued.values()))
    for router in routers:
        router.stop()
    assert ca.orders == {"urgent.test": [ari_id(urgent.inherited)], "half.test": [ari_id(halfway.inherited), None]}, (
        ca.orders
    )


def proxy(site, ca):
    router = Router(site, f"https://{PROXIED_HOST}/directory", "proxied.test").start(HTTPS_PROXY=proxy_to(site, ca))
    assert router.issued() == ca.issued["proxied.test"]
    router.stop()


def register(site, _):
    fleet = site.fleet
    for seen, sealed, status in [
        (None, "a", 204),
        (None, "a", 204),
        (None, "b", 409),
        ("a", "b", 204),
        ("a", "c", 409),
        ("b", "c" * 100_000, 400),
    ]:
        assert call(fleet, "0", seen=seen, sealed=sealed)[0] == status, (seen, status)
    assert call(fleet, "0", token=fleet.json("token", "create", "--name", "ci", "--role", "operator")["token"]) == (
        403,
        None,
    )
    for n in range(1, 65):
        assert call(fleet, n, seen=None, sealed="a")[0] == 204
    assert [call(fleet, n) for n in (0, 1)] == [(200, None), (200, "a")]


def outage(site, ca):
    def backs_off(router):
        seconds = int(router.start().logs(r"rateLimited.*retry\w*\W+(\d+)")[1])
        router.stop()
        assert seconds > DAY / 2, seconds
        assert ca.orders["limited.test"] == [None]

    ca.limited.add("limited.test")
    first, second = (Router(site, ca.directory, "limited.test") for _ in range(2))
    backs_off(first)
    backs_off(second)
    site.fleet.control_plane("kill")
    backs_off(first)

    due = Router(site, ca.directory, "due.test").inherit(46 * DAY).start()
    expired = Router(site, ca.directory, "expired.test").inherit(20, lifetime=8).start()
    due.logs("cannot share")
    wait("an order without the control plane", lambda: expired.issued() == ca.issued.get("expired.test"))
    assert "due.test" not in ca.orders
