"""Runs Glewlwyd, and logs in to a hub through it, without a browser.

Usage: python3 glewlwyd.py PROGRAM PORT

Prints the issuer, reads the hub's URL, and then prints one line for each step.
"""

import sqlite3
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import httpx
from cryptography.hazmat.primitives import serialization as pem
from cryptography.hazmat.primitives.asymmetric import rsa

PROGRAM, PORT = sys.argv[1:]
USR = Path(PROGRAM).parents[1]
URL = f"http://127.0.0.1:{PORT}"


def start(directory):
    with sqlite3.connect(f"{directory}/db") as database:
        database.executescript((USR / "share/dbconfig-common/data/glewlwyd/install/sqlite3").read_text())
    modules = USR / "lib/glewlwyd"
    Path(directory, "conf").write_text(f"""
        port={PORT}
        bind_address="127.0.0.1"
        external_url="{URL}"
        login_url="login.html"
        api_prefix="api"
        log_mode="console"
        log_level="INFO"
        cookie_secure=0
        admin_scope="g_admin"
        profile_scope="g_profile"
        user_module_path="{modules}/user"
        user_middleware_module_path="{modules}"
        client_module_path="{modules}/client"
        user_auth_scheme_module_path="{modules}/scheme"
        plugin_module_path="{modules}/plugin"
        hash_algorithm="SHA512"
        database={{ type="sqlite3"; path="{directory}/db"; }};
    """)
    # With setpriv, it does not outlive this script if the test kills that.
    command = ["setpriv", "--pdeathsig=KILL", PROGRAM, f"--config-file={directory}/conf"]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert any("started on port" in line for line in process.stdout)
    return process


def session(username, password):
    client = httpx.Client(base_url=f"{URL}/api", timeout=None)
    client.post("/auth/", json={"username": username, "password": password}).raise_for_status()
    return client


def configure(admin, hub):
    users = admin.get("/mod/user/database").json()
    users["parameters"]["data-format"]["groups"] = {"multiple": True, "read": True, "write": True}
    admin.put("/mod/user/database", json=users).raise_for_status()
    admin.put("/mod/user/database/reset").raise_for_status()

    key = rsa.generate_private_key(65537, 2048)
    parameters = {
        "iss": f"{URL}/api/oidc",
        "jwt-type": "rsa",
        "jwt-key-size": "256",
        "key": key.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, pem.NoEncryption()).decode(),
        "cert": key.public_key().public_bytes(pem.Encoding.PEM, pem.PublicFormat.SubjectPublicKeyInfo).decode(),
        "jwks-show": True,
        "access-token-duration": 3600,
        "refresh-token-duration": 3600,
        "code-duration": 600,
        "auth-type-code-enabled": True,
        "auth-type-refresh-enabled": True,
        "pkce-allowed": True,
        "pkce-required": True,
        "subject-type": "public",
        "name-claim": "mandatory",
        "email-claim": "mandatory",
        "claims": [{"name": "groups", "user-property": "groups", "type": "string", "mandatory": True}],
    }
    admin.post("/mod/plugin/", json={"module": "oidc", "name": "oidc", "parameters": parameters}).raise_for_status()
    client = {
        "client_id": "hubbub",
        "client_secret": "hush-hush",
        "confidential": True,
        "redirect_uri": [f"{hub}/v1/sso/callback"],
        "authorization_type": ["code"],
        "token_endpoint_auth_method": ["client_secret_basic"],
        "scope": [],
    }
    admin.post("/client/", json=client).raise_for_status()


def check_logins(admin, hub):
    ann = {"username": "ann", "name": "Ann Lee", "email": "lee@example.org", "scope": ["openid", "g_profile"]}
    admin.post("/user/", json={**ann, "password": "correct-horse"}).raise_for_status()
    browser = session("ann", "correct-horse")
    browser.put("/auth/grant/hubbub", json={"scope": "openid"}).raise_for_status()

    def authorize(*groups):
        admin.put("/user/ann", json={**ann, "groups": groups}).raise_for_status()
        login = hub.post("/v1/sso/start").json()
        # The login page adds this parameter when the person continues.
        callback = browser.get(login["url"] + "&g_continue").headers["location"]
        return {**dict(parse_qsl(urlsplit(callback).query)), "verifier": login["verifier"]}

    def expect_role(role, response):
        reply = hub.post("/v1/sso/finish", json=response).json()
        assert "token" in reply, reply
        login = {"Authorization": f"Bearer {reply['token']}"}
        access = hub.get("/v1/access", headers=login).json()
        assert [(it["name"], it["role"]) for it in access["accounts"]] == [("lee", role)], access
        return login

    def expect_error(text, response):
        reply = hub.post("/v1/sso/finish", json=response).json()
        assert text in reply.get("error", ""), reply

    response = authorize("staff", "ops")
    login = expect_role("admin", response)
    print("the admin group makes an admin")
    expect_error("invalid_code", response)
    print("a code works once")
    expect_error("only admin", authorize("staff"))
    root = {"action": "add", "name": "root", "role": "admin", "password": "correct-horse"}
    hub.post("/v1/account", headers=login, json=root).raise_for_status()
    expect_role("member", authorize("staff"))
    print("leaving the admin group demotes")
    expect_error("only the group", authorize("guests"))
    print("leaving the member group locks out")


with tempfile.TemporaryDirectory() as directory:
    glewlwyd = start(directory)
    try:
        print(f"{URL}/api/oidc")
        hub_url = input()
        admin = session("admin", "password")
        configure(admin, hub_url)
        check_logins(admin, httpx.Client(base_url=hub_url, timeout=None))
    finally:
        glewlwyd.kill()
