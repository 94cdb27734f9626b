"""Chromium on pages of two origins: one may upload by `fetch` and by a form, the other may not."""

import http.server
import os
import shutil
import subprocess
import tempfile
import threading

import boto3
from botocore.config import Config

BUCKET = "browser-uploads"
s3 = boto3.client("s3", config=Config(signature_version="s3v4"))

# Writes the outcome of the request into the page. The form is sent as by a user who has chosen a file.
PAGE = """<!doctype html><title>page</title><p id="said">nothing</p><script>
const said = text => document.getElementById("said").textContent = text;
%s
</script>"""
FETCH = 'fetch("%s", {method: "PUT", body: "by fetch"}).then(answer => said("status " + answer.status), error => said("refused"));'
FORM = """const form = document.createElement("form");
form.action = "%s"; form.method = "post"; form.enctype = "multipart/form-data";
for (const [name, value] of Object.entries(%s)) form.append(Object.assign(document.createElement("input"), {name, value}));
const chosen = new DataTransfer();
chosen.items.add(new File(["by form"], "chosen.txt"));
form.append(Object.assign(document.createElement("input"), {type: "file", name: "file", files: chosen.files}));
document.body.append(form);
form.submit();"""


class Site(http.server.BaseHTTPRequestHandler):
    """Serves its `pages` by path."""

    pages = {"/sent": "<!doctype html><p>the form was sent</p>"}

    def do_GET(self):
        page = self.pages.get(self.path.split("?")[0])
        self.send_response(200 if page else 404)
        self.send_header("content-type", "text/html")
        self.end_headers()
        self.wfile.write((page or "").encode())

    def log_message(self, *_):
        pass


def origin():
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Site)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


def shown(url):
    """What a page shows in the end."""
    quiet = ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"]
    if os.geteuid() == 0:
        quiet.append("--no-sandbox")
    with tempfile.TemporaryDirectory() as profile:
        command = [shutil.which("chromium"), "--headless", *quiet, f"--user-data-dir={profile}", "--virtual-time-budget=20000", "--dump-dom", url]
        return subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stdout


def expect(text, page):
    assert text in page, f"expected {text!r} in:\n{page}"


allowed, other = origin(), origin()
s3.create_bucket(Bucket=BUCKET)
rule = {"AllowedOrigins": [allowed], "AllowedMethods": ["PUT"], "AllowedHeaders": ["*"]}
s3.put_bucket_cors(Bucket=BUCKET, CORSConfiguration={"CORSRules": [rule]})
Site.pages["/fetch"] = PAGE % (FETCH % s3.generate_presigned_url("put_object", Params={"Bucket": BUCKET, "Key": "fetched"}))
expect("refused", shown(f"{other}/fetch"))
assert "Contents" not in s3.list_objects_v2(Bucket=BUCKET), "a page of another origin has uploaded"
expect("status 200", shown(f"{allowed}/fetch"))
assert s3.get_object(Bucket=BUCKET, Key="fetched")["Body"].read() == b"by fetch"
print("a page of an allowed origin uploads, and another is refused")

back = {"success_action_redirect": f"{allowed}/sent"}
post = s3.generate_presigned_post(BUCKET, "forms/${filename}", Fields=back, Conditions=[back])
Site.pages["/form"] = PAGE % (FORM % (post["url"], post["fields"]))
expect("the form was sent", shown(f"{allowed}/form"))
assert s3.get_object(Bucket=BUCKET, Key="forms/chosen.txt")["Body"].read() == b"by form"
print("a form uploads the chosen file")
