"""Cell endpoints on three machines that each run a router and a node."""

import contextlib
import socket

from machines import sh, until

OVERRIDES = "/etc/bulkhead/host.d"


def shown(fleet):
    return (fleet.json("account show hello") or {}).get("endpoints", [])


def listens(machine, port):
    with contextlib.suppress(ConnectionRefusedError), socket.create_connection((machine.address, port)):
        return True
    return False


def all_serve(fleet):
    urls = sorted(f"http://{machine.address}:9005" for machine in fleet.hosts)
    until("every node has an endpoint", lambda: sorted(shown(fleet)) == urls)
    for url in urls:
        fleet.tenant.works(fleet.tenant.client(url))


def without_routers(fleet):
    for machine in fleet.hosts:
        machine.run("bulkhead node stop router")
    all_serve(fleet)
    for machine in fleet.hosts:
        machine.run("bulkhead node start router")
    until("the routers are back", lambda: all(listens(machine, 9000) for machine in fleet.hosts))
    fleet.settled()
    fleet.say("the printed endpoints work without set-up and without routers")


def restricted(fleet):
    machine, certificate, key = fleet.hosts[2], fleet.work / "s3.crt", fleet.work / "s3.key"
    sh(f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=s3 \
           -keyout {key} -out {certificate} -addext subjectAltName=IP:{machine.address} 2>/dev/null""")
    machine.write("/etc/bulkhead/s3.pem", certificate.read_text() + key.read_text())
    machine.write(f"{OVERRIDES}/router.toml", """
        s3 = "127.0.0.1:9000"
        [s3_tls]
        listen = "0.0.0.0:443"
        certificates = [{ certificate = "/etc/bulkhead/s3.pem", key = "/etc/bulkhead/s3.pem" }]
    """)
    url = f"https://{machine.address}:9006"
    until("the endpoint uses TLS", lambda: shown(fleet) == [url])
    fleet.tenant.works(fleet.tenant.client(url, verify=str(certificate)))
    assert not listens(machine, 9005), "plain HTTP is restricted like the router's"

    machine.write(f"{OVERRIDES}/endpoint.toml", "colour = 1\n")
    until("the mistake is reported", lambda: "colour" in fleet.admin.call("bulkhead health").stdout)
    assert listens(machine, 9006)
    machine.write(f"{OVERRIDES}/endpoint.toml", "enabled = false\n")
    until("the node stops", lambda: not listens(machine, 9006))
    fleet.settled()
    assert not listens(machine, 9006)
    fleet.say("an endpoint inherited the router's TLS and address, and was turned off")
