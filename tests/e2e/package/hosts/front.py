"""The examples for what stands in front of the routers, each as the package has it: DNS, keepalived, HAProxy, and a certificate by ACME."""

import contextlib
import json
import os
import shutil
import socket
import ssl
import subprocess
import urllib.request

from machines import OWN, sh, until

EXAMPLES = "/usr/share/doc/bulkhead/examples"
OVERRIDES = "/etc/bulkhead/host.d/router.toml"
NAME = "s3.example.org"
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


@contextlib.contextmanager
def running(*processes):
    try:
        yield
    finally:
        for process in processes:
            process.terminate()
            process.wait()


def answers(router):
    with contextlib.suppress(OSError), socket.create_connection((router.address, 9000)):
        return True


@contextlib.contextmanager
def stopped(fleet, router):
    router.run("bulkhead node stop router")
    assert not answers(router)
    yield
    router.run("bulkhead node start router")
    until("the router is back", lambda: answers(router))
    fleet.settled()


def run(fleet):
    missing = [tool for tool in ("dnsmasq", "keepalived", "haproxy", "pebble") if not shutil.which(tool)]
    if missing:
        return print(f"SKIPPED: nothing is tried in front of the routers: install {', '.join(missing)}")
    examples = fleet.routers[0].file(EXAMPLES)
    (fleet.work / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    sh(f"mount --bind {fleet.work}/resolv.conf /etc/resolv.conf")
    options = ["--keep-in-foreground", "--no-resolv", "--user=root", "--pid-file", f"--conf-file={examples}/dnsmasq.conf"]
    with running(subprocess.Popen(["dnsmasq", *options])):
        dns(fleet)
        keepalived(fleet, examples)
        with pebble(fleet) as ca:
            configure(fleet)
            haproxy(fleet, examples)
            acme(fleet, ca)


def dns(fleet):
    def addresses():
        with contextlib.suppress(OSError):
            return socket.gethostbyname_ex(NAME)[2]

    assert sorted(until("the name is known", addresses)) == [router.address for router in fleet.routers]
    for router in fleet.routers:
        with stopped(fleet, router):
            fleet.tenant.works(fleet.tenant.client(f"http://{NAME}:9000"))
    fleet.say("DNS with two addresses: a client works with either router down")


def keepalived(fleet, examples):
    def start(router):
        config, pid = shutil.copy(examples / "keepalived.conf", router.dir), router.dir / "keepalived"
        pids = ["--pid", f"{pid}.pid", "--vrrp_pid", f"{pid}-vrrp.pid"]
        return router.beside("keepalived", "--dont-fork", "--vrrp", "--use-file", config, *pids, **QUIET)

    def holders():
        return [one for one in fleet.routers if b"10.0.0.100" in subprocess.check_output(["ip", "-n", one.name, "address"])]

    with running(*map(start, fleet.routers)):
        [first] = until("one router has the address", lambda: len(found := holders()) == 1 and found)
        client = fleet.tenant.client("http://10.0.0.100:9000")
        fleet.tenant.works(client)
        with stopped(fleet, first):
            until("the other has it", lambda: (found := holders()) and first not in found)
            fleet.tenant.works(client)
    fleet.say("keepalived: the address follows the router that works")


@contextlib.contextmanager
def pebble(fleet):
    """A CA whose certificates are valid for 40 s. Yields the file of its root."""
    crt, key, config = (fleet.work / name for name in ("pebble.crt", "pebble.key", "pebble.json"))
    sh(f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=pebble -keyout {key} -out {crt} \
           -addext subjectAltName=IP:{OWN} -addext basicConstraints=CA:FALSE 2>/dev/null""")
    addresses = {"listenAddress": f"{OWN}:14000", "managementListenAddress": f"{OWN}:15000", "httpPort": 80, "tlsPort": 443}
    config.write_text(json.dumps({"pebble": {**addresses, "certificate": str(crt), "privateKey": str(key), "certificateValidityPeriod": 40}}))
    environment = {"PATH": os.environ["PATH"], "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"}
    with open(fleet.work / "pebble.log", "w") as log:
        process = subprocess.Popen(["pebble", "-config", config], env=environment, stdout=log, stderr=log)

    def root():
        with contextlib.suppress(OSError):
            return urllib.request.urlopen(f"https://{OWN}:15000/roots/0", context=ssl.create_default_context(cafile=crt)).read()

    with running(process):
        (fleet.work / "root.crt").write_bytes(until("the CA answers", root))
        for router in fleet.routers:
            router.write("/etc/bulkhead/pebble.crt", crt.read_text())
        yield str(fleet.work / "root.crt")


def configure(fleet):
    """A mistake in the overrides is named, and stops nothing. Right ones restart the routers, one after the other."""
    first = fleet.routers[0]
    before = [fleet.pids(router)["router"] for router in fleet.routers]
    first.write(OVERRIDES, "colour = 1\n")
    until("the mistake is named", lambda: "colour" in fleet.admin.call("bulkhead health").stdout)
    assert fleet.pids(first)["router"] == before[0]
    for router in fleet.routers:
        router.write(OVERRIDES, f"""
            [trusted_proxies]
            proxy_protocol = ["10.0.1.200"]
            [s3_tls]
            listen = "0.0.0.0:443"
            [s3_tls.acme]
            names = ["{NAME}"]
            directory = "https://{OWN}:14000/dir"
            account_key_file = "/var/lib/bulkhead/host/acme.key"
            listen = "0.0.0.0:80"
            ca_file = "/etc/bulkhead/pebble.crt"
        """)
    until("both are restarted", lambda: all(fleet.pids(one).get("router", old) != old for one, old in zip(fleet.routers, before)))
    fleet.settled()


def haproxy(fleet, examples):
    sh("""ip netns add proxy; ip link add proxy type veth peer name eth0 netns proxy; ip link set proxy master az-a up
          ip -n proxy address add 10.0.1.200/16 dev eth0; ip -n proxy link set eth0 up""")
    with running(subprocess.Popen(["nsenter", "--net=/run/netns/proxy", "haproxy", "-db", "-f", examples / "haproxy.cfg"], **QUIET)):
        client = fleet.tenant.client("http://10.0.1.200:9000")
        for router in fleet.routers:
            with stopped(fleet, router):
                fleet.tenant.works(client)
        client.put_object(Bucket="hello", Key="proxied", Body=b"")
        said = until("the change is logged", lambda: "PutObject" in (said := fleet.admin.run("bulkhead audit --bucket hello --object proxied")) and said)
        assert OWN in said, f"the cell does not know the client's own address:\n{said}"
    fleet.say("HAProxy: a client works with either router down, and is known by its own address")


def acme(fleet, ca):
    def serial(router):
        with contextlib.suppress(OSError), socket.create_connection((router.address, 443)) as plain:
            with ssl.create_default_context(cafile=ca).wrap_socket(plain, server_hostname=NAME) as secure:
                return secure.getpeercert()["serialNumber"]

    first = [until("the CA has issued a certificate", lambda: serial(router)) for router in fleet.routers]
    for router, old in zip(fleet.routers, first):
        until("the certificate is renewed", lambda: serial(router) not in (None, old))
    fleet.tenant.works(fleet.tenant.client(f"https://{NAME}", verify=ca))
    for router in fleet.routers:
        router.file(OVERRIDES).unlink()
    fleet.say("ACME: both routers got a certificate for one name, and renewed it")
