"""Receives webhooks, and verifies their signatures with the standardwebhooks package.

Prints JSON lines: its URL, and then the result for each request. In between, it reads the secret from standard input.
"""

import json
from http.server import BaseHTTPRequestHandler, HTTPServer

from standardwebhooks import Webhook, WebhookVerificationError


def is_authentic(body, headers):
    try:
        webhook.verify(body, headers)
    except WebhookVerificationError:
        return False
    return True


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body, headers = self.rfile.read(int(self.headers["Content-Length"])), dict(self.headers)
        result = {
            "body": json.loads(body),
            "verified": is_authentic(body, headers),
            "verified_after_tampering": is_authentic(body + b" ", headers),
        }
        print(json.dumps(result))
        self.send_response(204)
        self.end_headers()


server = HTTPServer(("127.0.0.1", 0), Handler)
print(json.dumps({"url": f"http://127.0.0.1:{server.server_port}/hook"}))
webhook = Webhook(input())
server.serve_forever()
