"""Makes every call in the table of internal calls, with every kind of identity."""

import json
import re
from dataclasses import dataclass

from support.processes import http_request
from support.tools import REPOSITORY

TABLE = REPOSITORY / "crates/model/src/api/access/table.rs"
CELL_API = REPOSITORY / "crates/model/src/api/cell.rs"
MACHINE_CALL = {"x-bulkhead-machine": "1", "Content-Type": "application/json"}
PATH_VALUES = {"{cell}": "c1", "{account}": "000000000001", "*": "accounts"}


@dataclass
class Rule:
    listeners: list
    callers: list
    proof: str
    calls: list

    def permits(self, listener, caller, method, path):
        def matches(call):
            required_method, _, pattern = call.rpartition(" ")
            pattern = re.sub(r"\{\w+\}", "[^/]*", pattern.replace("*", ".*"))
            return required_method in ("", method) and re.fullmatch(pattern, path)

        return listener in self.listeners and caller in ("ControlPlane", *self.callers) and any(map(matches, self.calls))


def read_rules():
    cell_paths = re.findall('"/admin/v1/.*?"', CELL_API.read_text())
    assert cell_paths
    text = TABLE.read_text().replace("cell::PATHS", f"&[{', '.join(cell_paths)}]")
    everyone = re.search(r"const EVERYONE.*= &\[(.*)\]", text)[1]
    entries = re.findall(r"rule\(&\[([\w, ]*)\], &\[([\w, ]*)\], (\w+), &\[(.*?)\]\)", text.replace(" EVERYONE,", f" &[{everyone}],"), re.DOTALL)
    assert len(entries) == text.count("    rule(&[")
    return [Rule(to.split(", "), by.split(", "), proof, re.findall('"(.*?)"', calls)) for to, by, proof, calls in entries]


def check_table(listeners, identities):
    """`listeners` maps the table's names to addresses. `identities(listener)` maps its callers to TLS clients.

    No call carries a token, so one that needs a token changes nothing. Returns the number of calls.
    """
    rules = read_rules()
    count = 0
    for listener, address in listeners.items():
        calls = {call for rule in rules if listener in rule.listeners for call in rule.calls} | {"/not/listed"}
        for call in sorted(calls):
            method, _, path = call.rpartition(" ")
            method = method or "POST"
            path = "/".join(PATH_VALUES.get(segment, re.sub(r"\{\w+\}", "x", segment)) for segment in path.split("/"))

            for caller, tls in identities(listener).items():
                proofs = {rule.proof for rule in rules if rule.permits(listener, caller, method, path)}
                status, text = http_request(address, method, path, tls, headers=MACHINE_CALL)
                outcome = f"{caller}: {method} {path} on {listener} returned {status} {text[:200]}"
                assert ("wrong_identity" not in text) == bool(proofs), outcome
                if "Certificate" in proofs and path != "/v1/acme/x":
                    assert status != 401, outcome
                elif proofs == {"Token"} and path not in ("/reload", "/tallies/c1"):
                    assert status >= 400, outcome
                count += 1
    return count


def call_as(tls, address, method, path, body=None, token=None):
    """Returns the status of a call that a process makes on its own behalf."""
    headers = MACHINE_CALL | ({"Authorization": f"Bearer {token}"} if token else {})
    return http_request(address, method, path, tls, headers=headers, body=body and json.dumps(body))[0]
