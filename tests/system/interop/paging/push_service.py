"""The side of a push service that application servers use (RFC 8030), with VAPID (RFC 8292) verified by PyJWT."""

import base64
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import jwt
from cryptography.hazmat.primitives.asymmetric import ec

# The largest body that a push service has to accept (RFC 8030, section 7.2).
MAX_BODY = 4096
# The longest validity of a token, in seconds (RFC 8292, section 2).
MAX_TOKEN_LIFETIME = 24 * 60 * 60


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def decode(text):
    return base64.urlsafe_b64decode(text + "==")


class PushService(ThreadingHTTPServer):
    """Accepts pushes on a free loopback port. Calls `deliver(subscription, body)` for each valid one, and `reject(reason)`
    for any other."""

    def __init__(self, deliver, reject):
        super().__init__(("127.0.0.1", 0), Handler)
        self.origin = f"http://127.0.0.1:{self.server_port}"
        self.deliver, self.reject = deliver, reject
        self.server_keys = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def subscribe(self, subscription, server_key):
        """Returns the endpoint of a new subscription, which accepts only pushes that are signed with `server_key`."""
        self.server_keys[subscription] = decode(server_key)
        return f"{self.origin}/{subscription}"

    def verify(self, subscription, headers, body):
        assert len(body) <= MAX_BODY, f"the body has {len(body)} bytes"
        assert headers["Content-Encoding"] == "aes128gcm", "wrong Content-Encoding"
        assert int(headers["TTL"]) > 0, "Apple requires a positive TTL"
        assert headers.get("Urgency", "normal") in ("very-low", "low", "normal", "high"), "unknown Urgency"

        scheme, parameters = headers["Authorization"].split(" ", 1)
        parameters = dict(parameter.strip().split("=", 1) for parameter in parameters.split(","))
        server_key = self.server_keys[subscription]
        assert scheme == "vapid" and decode(parameters["k"]) == server_key, "not the key of the subscription"
        claims = jwt.decode(
            parameters["t"],
            ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), server_key),
            algorithms=["ES256"],
            audience=self.origin,
            options={"require": ["aud", "exp", "sub"]},
        )
        assert claims["exp"] <= time.time() + MAX_TOKEN_LIFETIME, "the token is valid for too long"
        assert claims["sub"].startswith(("mailto:", "https://")), f"invalid contact {claims['sub']}"


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        subscription = self.path[1:]
        body = self.rfile.read(int(self.headers["Content-Length"]))
        try:
            self.server.verify(subscription, self.headers, body)
            self.server.deliver(subscription, body)
            self.send_response(201)
        except Exception as error:
            self.server.reject(repr(error))
            self.send_response(400)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass
