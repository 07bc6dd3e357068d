"""Plays a device that decrypts pushes with http_ece.

Usage: python3 decrypt_push.py VAPID_PUBLIC_KEY

Prints JSON lines: the target of the device, and then the size and the payload of each push.
"""

import json
import os
import sys

import http_ece
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from push_service import PushService, encode

private_key, auth = ec.generate_private_key(ec.SECP256R1()), os.urandom(16)
public_key = private_key.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)


def report(**fields):
    print(json.dumps(fields))


def deliver(_subscription, body):
    payload = http_ece.decrypt(body, private_key=private_key, auth_secret=auth, version="aes128gcm")
    report(size=len(body), payload=json.loads(payload))


endpoint = PushService(deliver, lambda reason: report(error=reason)).subscribe("device", sys.argv[1])
report(target=f"webpush:{endpoint}#p256dh={encode(public_key)}&auth={encode(auth)}")
sys.stdin.read()
