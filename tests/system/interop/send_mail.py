"""Sends files as mails with smtplib, over STARTTLS: PORT CERTIFICATE USER PASSWORD RECIPIENT FILE..."""

import smtplib
import ssl
import sys
from pathlib import Path

port, certificate, user, password, recipient, *files = sys.argv[1:]
with smtplib.SMTP("localhost", int(port), local_hostname="nas") as smtp:
    smtp.starttls(context=ssl.create_default_context(cafile=certificate))
    smtp.login(user, password)
    for file in files:
        smtp.sendmail("root@nas", [recipient], Path(file).read_bytes().replace(b"\n", b"\r\n"))
