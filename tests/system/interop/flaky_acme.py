"""A proxy for Pebble, in which the first requests for each kind of resource fail.

Arguments: Pebble's address, and the PEM file of its API, whose key is beside it. Prints its own directory URL.
"""

import email.utils
import http.client
import http.server
import json
import ssl
import sys
import time
from pathlib import Path

PEBBLE, CERTIFICATE = sys.argv[1], Path(sys.argv[2])
# "lost" passes the request on, and drops the response.
FAULTS = {
    "dir": [503],
    "order-plz": [500],
    "my-order": [404, "lost"],
    "authZ": [404],
    "chalZ": [503, "lost"],
    "finalize-order": [500, "lost"],
    "certZ": [404, "lost", 429],
}
allowed_at = 0


class Proxy(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        global allowed_at
        if time.time() < allowed_at:
            sys.exit("the client has ignored Retry-After")
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        faults = FAULTS.get(self.path.split("/")[1])
        fault = faults.pop(0) if faults else None
        if isinstance(fault, int):
            headers = []
            if fault == 429:
                allowed_at = int(time.time()) + 3
                headers = [("Retry-After", email.utils.formatdate(allowed_at, usegmt=True))]
            return self.respond(fault, headers, json.dumps({"status": fault}).encode())

        pebble = http.client.HTTPSConnection(PEBBLE, context=ssl.create_default_context(cafile=CERTIFICATE))
        pebble.request(self.command, self.path, body or None, dict(self.headers))
        response = pebble.getresponse()
        headers = [it for it in response.getheaders() if it[0] in ("Location", "Replay-Nonce")]
        content = response.read()
        if not fault:
            if self.path.startswith("/my-order") and json.loads(content).get("status") == "valid" and not allowed_at:
                content = json.dumps({**json.loads(content), "status": "processing"}).encode()
                allowed_at = time.time() + 2
                headers.append(("Retry-After", 2))
            self.respond(response.status, headers, content)

    do_GET = do_HEAD = do_POST

    def respond(self, status, headers, body):
        self.send_response(status)
        for name, value in [*headers, ("Content-Length", len(body)), ("Connection", "close")]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(CERTIFICATE, CERTIFICATE.with_suffix(".key"))
server = http.server.HTTPServer(("127.0.0.1", 0), Proxy)
server.socket = tls.wrap_socket(server.socket, server_side=True)
print(f"https://127.0.0.1:{server.server_port}/dir", flush=True)
server.serve_forever()
