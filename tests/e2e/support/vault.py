"""A stand-in for Vault on loopback: the Transit key `root` with versions, and tokens with a lease."""

import base64
import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Vault:
    def __init__(self):
        self.version, self.min_decryption_version = 1, 1
        self.token, self.renewals = "first-token", 0
        # A ciphertext is only a name for its plaintext.
        self.plaintexts = {}
        vault = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                request = json.loads(self.rfile.read(int(self.headers["content-length"])))
                status, answer = vault.answer(self.path, self.headers["x-vault-token"], request)
                body = json.dumps(answer).encode()
                self.send_response(status)
                self.send_header("content-length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.address = f"http://127.0.0.1:{server.server_port}"

    def answer(self, path, token, request):
        if token != self.token:
            return 403, {"errors": ["permission denied"]}
        if path == "/v1/auth/token/renew-self":
            self.renewals += 1
            return 200, {"auth": {"lease_duration": 6, "renewable": True}}
        if path == "/v1/transit/encrypt/root":
            version = self.version
            ciphertext = f"vault:v{version}:{base64.b64encode(os.urandom(48)).decode()}"
            self.plaintexts[ciphertext] = (version, request["plaintext"])
            return 200, {"data": {"ciphertext": ciphertext}}
        if path == "/v1/transit/decrypt/root" and request["ciphertext"] in self.plaintexts:
            version, plaintext = self.plaintexts[request["ciphertext"]]
            if version < self.min_decryption_version:
                return 400, {"errors": ["the version is too old"]}
            return 200, {"data": {"plaintext": plaintext}}
        return 400, {"errors": ["invalid request"]}
