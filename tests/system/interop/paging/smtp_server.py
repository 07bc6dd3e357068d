"""Runs aiosmtpd as a mail relay that requires STARTTLS and a login.

Usage: python3 smtp_server.py CERTIFICATE KEY USER PASSWORD

Prints JSON lines: its port, and then each mail as decoded by Python's email package.
"""

import asyncio
import email
import email.policy
import json
import ssl
import sys

from aiosmtpd.smtp import SMTP, AuthResult

CERTIFICATE, KEY, USER, PASSWORD = sys.argv[1:]


class Handler:
    async def handle_DATA(self, _server, _session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.strict)
        text = mail.get_body(["plain"]).get_content()
        print(json.dumps({"from": envelope.mail_from, "to": envelope.rcpt_tos, "subject": mail["Subject"], "text": text}))
        return "250 OK"


def authenticate(_server, _session, _envelope, _mechanism, credentials):
    return AuthResult(success=tuple(credentials) == (USER.encode(), PASSWORD.encode()), handled=False)


async def main():
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(CERTIFICATE, KEY)

    def session():
        security = {"tls_context": tls, "require_starttls": True, "auth_required": True, "authenticator": authenticate}
        return SMTP(Handler(), hostname="localhost", **security)

    server = await asyncio.get_running_loop().create_server(session, "127.0.0.1", 0)
    print(json.dumps({"port": server.sockets[0].getsockname()[1]}))
    await server.serve_forever()


asyncio.run(main())
