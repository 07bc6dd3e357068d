"""Runs a recipe of docs/guides/migration.md as it is printed, and checks that the old senders and checks work on the hub.

Usage: migration.py SCENARIO HUB_ADDRESS OPERATOR_TOKEN HUBBUB NTFY. The hub must be new.

ntfy writes its own database, and is asked the same questions as the hub. The other inputs have the fields of
Healthchecks' `GET /api/v3/checks/`, and the columns of Uptime Kuma's table `monitor` that bear on these checks.
"""

import base64
import contextlib
import http.server
import itertools
import json
import os
import re
import socket
import sqlite3
import struct
import subprocess
import sys
import tempfile
import threading
import time
import tomllib
import uuid
from pathlib import Path

import httpx

SCENARIO, ADDRESS, TOKEN, HUBBUB, NTFY = sys.argv[1:]
GUIDE = (Path(__file__).resolve().parents[3] / "docs/guides/migration.md").read_text()
HELPER, APPLY, NTFY_RECIPE, _, HEALTHCHECKS_RECIPE, KUMA_RECIPE = re.findall(r"```sh\n(.*?)```", GUIDE, re.S)
HUB = httpx.Client(base_url=f"http://{ADDRESS}", timeout=None, trust_env=False)
FILE = Path("moved.toml")


def shell(script, **variables):
    environment = os.environ | variables | {
        "PATH": f"{Path(HUBBUB).parent}:{os.environ['PATH']}",
        "HUBBUB_SERVER": ADDRESS,
        "HUBBUB_TOKEN": TOKEN,
        "XDG_CONFIG_HOME": os.getcwd(),
    }
    return subprocess.run(["sh", "-c", script], env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)


def command(verb, **arguments):
    response = HUB.post(f"/v1/{verb}", auth=("", TOKEN), json=arguments)
    assert response.is_success, response.text
    return response.json()


def monitors():
    return {monitor["channel"]: monitor for monitor in command("monitors")["monitors"]}


def wait_until(condition):
    while not condition():
        time.sleep(0.05)


def run_recipe(recipe, **variables):
    """Writes the file, and returns what the recipe says that it has skipped."""
    result = shell(HELPER + recipe, **variables)
    assert result.returncode == 0 and not result.stderr, result
    assert FILE.stat().st_mode & 0o077 == 0
    return [json.loads(line.removeprefix("# skipped ")) for line in result.stdout.splitlines()]


def edit(old, new):
    """Replaces the last `old` in the file."""
    before, found, after = FILE.read_text().rpartition(old)
    assert found, old
    FILE.write_text(before + new + after)


def mend(old, new):
    """Checks that the hub refuses the file because of the last `old`, and changes nothing. Then replaces it."""
    before = shell("hubbub config export").stdout
    result = shell(APPLY)
    assert result.returncode != 0 and shell("hubbub config export").stdout == before, (old, result)

    text = FILE.read_text()
    position = text.rindex(old)
    first, last = (text.count("\n", 0, end) + 1 for end in (text.rindex("[[", 0, position), position))
    lines = [int(line) for line in re.findall(r"moved\.toml:(\d+)", result.stderr)]
    assert any(first <= line <= last for line in lines), (old, first, last, result.stderr)
    edit(old, new)


def apply():
    Path("copy.toml").write_text(FILE.read_text())
    for script, code in [("hubbub config diff copy.toml", 5), (APPLY, 0), ("hubbub config diff copy.toml", 0)]:
        result = shell(script)
        assert result.returncode == code, result
    assert not FILE.exists()


def serve(respond):
    """Starts a web site whose `respond` maps a request to a status and a body. Its redirects lead to `/`. Returns its port."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            status, body = respond(self)
            self.send_response(status)
            if status == 302:
                self.send_header("Location", "/")
            self.send_header("Content-Length", str(len(body.encode())))
            self.end_headers()
            self.wfile.write(body.encode())

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def serve_dns(records):
    """Starts a DNS server whose `records` map a name and a type's number to data (RFC 1035, section 4.1). Returns its port."""
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", 0))

    def respond():
        while True:
            query, client = server.recvfrom(4096)
            end = query.index(0, 12) + 1
            kind = int.from_bytes(query[end : end + 2], "big")
            data = next((data for (name, number), data in records.items() if (dns_name(name), number) == (query[12:end].lower(), kind)), None)
            answer = struct.pack(">HHHIH", 0xC00C, kind, 1, 60, len(data)) + data if data else b""
            no_error, name_error = 0x8180, 0x8183
            header = query[:2] + struct.pack(">5H", no_error if data else name_error, 1, bool(data), 0, 0)
            server.sendto(header + query[12 : end + 4] + answer, client)

    threading.Thread(target=respond, daemon=True).start()
    return server.getsockname()[1]


def dns_name(name):
    return b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + b"\0"


@contextlib.contextmanager
def ntfy_server():
    options = ["--config=/dev/null", "--listen-http=", "--listen-unix=ntfy.sock", "--log-level=error"]
    options += ["--auth-file=user.db", "--auth-default-access=deny-all", "--visitor-request-limit-burst=10000"]
    server = subprocess.Popen([NTFY, "serve", *options])
    try:
        wait_until(lambda: Path("ntfy.sock").exists() or server.poll() is not None)
        yield httpx.Client(base_url="http://ntfy", transport=httpx.HTTPTransport(uds="ntfy.sock", retries=5), timeout=None)
    finally:
        server.kill()
        server.wait()


def ntfy(arguments):
    result = shell(f'"$NTFY" {arguments}', NTFY=NTFY, NTFY_AUTH_FILE="user.db", NTFY_PASSWORD="secret")
    assert result.returncode == 0, result
    return result.stdout + result.stderr


def ntfy_token(arguments):
    return re.search(r"tk_\w+", ntfy(f"token add {arguments}"))[0]


def permissions(server, token, topic):
    """Returns whether `token` can publish to `topic`, and whether it can read it."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    responses = [server.post(f"/{topic}", headers=headers, content="hi"), server.get(f"/{topic}/json?poll=1", headers=headers)]
    assert all(response.status_code in (200, 401, 403) for response in responses), responses
    return [response.is_success for response in responses]


def from_ntfy():
    Path("user.db").touch()
    for user in ["--role=admin ann", "bob", "eve", "guest", "reader"]:
        ntfy(f"user add {user}")
    for rule in [
        *("bob ops rw", "bob db_1 wo", "bob news deny", "bob 'alerts_*' rw"),
        *("eve '*' rw", "eve ops ro", "eve 'hr-*' deny", "reader ops ro"),
        *("everyone news ro", "everyone inbox wo", "everyone 'up*' wo"),
    ]:
        ntfy(f"access {rule}")
    tokens = [ntfy_token(it) for it in ["ann", "bob", "--expires=30d bob", """--label='the "NAS"' eve""", "guest"]]
    expired = ntfy_token("--expires=1h bob")
    with sqlite3.connect("user.db") as database:
        database.execute("UPDATE user_token SET expires = 1000 WHERE token = ?", [expired])

    with ntfy_server() as old:
        session = old.post("/v1/account/token", auth=("bob", "secret")).json()["token"]
        skipped = run_recipe(NTFY_RECIPE)
        assert sorted(it["token"] for it in skipped) == sorted([expired[:7], session[:7]]), skipped

        for name in ["bob", "eve", "guest", "reader"]:
            command("account", action="add", name=name, password="correct-horse")
        # Each prefix is in the rules of the person, and in those of the program.
        for old_rule, new_rule in 2 * [("=alerts_*", "=alerts_db"), ("none=hr-*", "none=hr-pay")]:
            mend(old_rule, new_rule)
        apply()

        topics = ["ops", "db_1", "dbx1", "news", "inbox", "alerts_db", "hr-pay", "other", "upAbCdEf123456"]
        for token, topic in itertools.product(tokens + [None], topics):
            assert permissions(HUB, token, topic) == permissions(old, token, topic), (token and tokens.index(token), topic)

    assert permissions(HUB, tokens[1], "db_1") == [True, False]
    for token in (expired, session):
        assert permissions(HUB, token, "ops") == [False, False]
    reader = ("reader", "correct-horse")
    assert HUB.get("/ops/json?poll=1", auth=reader).is_success
    assert HUB.post("/ops", auth=reader).status_code == 403
    exported = shell("hubbub config export").stdout
    assert exported.count("expires = ") == 1 and "NAS" in exported and "tk_" not in exported, exported


def check(name, slug, **fields):
    code = str(uuid.uuid4())
    schedule = {} if "schedule" in fields else {"timeout": 86400}
    return {
        "name": name, "slug": slug, "tags": "", "desc": "", "grace": 900, "n_pings": 0, "status": "new", "started": False,
        "last_ping": None, "next_ping": None, "manual_resume": False, "methods": "", "filter_subject": False,
        "filter_body": False, "filter_http_body": False, "uuid": code, "ping_url": f"https://hc.example.org/ping/{code}",
        "channels": "",
    } | schedule | fields


def from_healthchecks(ping_key=None):
    checks = [
        check("Nightly dump", "dump", status="up"),
        check("Reports", "reports", schedule="0 6 * * 1-5", tz="Europe/Berlin", status="down"),
        check('Büro "NAS" 2.0', ""),
        check("Trim", "trim", schedule="Mon *-*-* 04:00", tz="UTC"),
        check("Second dump", "dump"),
        check("", ""),
        check("Old\njob", "old", status="paused"),
        check("By mail", "mail", filter_subject=True, failure_kw="FAILED"),
        check("By keyword", "words", filter_http_body=True, failure_kw="FAILED"),
    ]
    read_only = [{key: value for key, value in it.items() if key not in ("uuid", "ping_url", "channels")} for it in checks]
    by_key = {"read-write": checks, "read-only": read_only}
    port = serve(lambda request: (200, json.dumps({"checks": by_key[request.headers["X-Api-Key"]]})))
    # The option hides the progress meter.
    recipe = HEALTHCHECKS_RECIPE.replace("https://hc.example.org", f"-s http://127.0.0.1:{port}")

    assert "read-only API key" in shell(HELPER + recipe, API_KEY="read-only").stderr
    skipped = run_recipe(recipe, API_KEY="read-write", **({"PING_KEY": ping_key} if ping_key else {}))
    assert skipped == [{"name": "Old\njob"}, {"name": "By mail"}, {"name": "By keyword"}], skipped
    mend("Mon *-*-* 04:00", "0 4 * * 1")
    mend('channel = ""', 'channel = "unnamed"')
    mend('channel = "dump"', 'channel = "dump-2"')
    apply()

    channels = ["dump", "reports", "Büro-NAS-2-0", "trim", "dump-2", "unnamed"]
    added = monitors()
    assert sorted(added) == sorted(channels), added
    assert [added["dump"][key] for key in ("kind", "every_s", "grace_s")] == ["ping", 86400, 900]
    assert [added["reports"][key] for key in ("cron", "tz")] == ["0 6 * * 1-5", "Europe/Berlin"]

    states = dict.fromkeys(channels, "new")
    for channel, it in zip(channels, checks):
        url = f"/ping/{ping_key}/{channel}" if ping_key and it["slug"] else f"/ping/{it['uuid']}"
        for signal, states[channel] in [("/start", "running"), ("/1", "down"), ("", "up")]:
            response = HUB.get(url + signal)
            assert response.text == "OK", (url + signal, response.text)
            wait_until(lambda: {name: monitor["state"] for name, monitor in monitors().items()} == states)
    assert HUB.get(f"/ping/{checks[-1]['uuid']}").status_code == 404


# The columns with their defaults; see https://github.com/louislam/uptime-kuma/tree/2.5.14/db.
KUMA_1 = {
    "name": None, "type": "http", "active": 1, "parent": None, "interval": 20, "retry_interval": 0, "maxretries": 0,
    "url": "https://", "hostname": None, "port": None, "method": "GET", "body": None, "headers": None, "keyword": None,
    "invert_keyword": 0, "upside_down": 0, "ignore_tls": 0, "accepted_statuscodes_json": '["200-299"]', "proxy_id": None,
    "auth_method": None, "basic_auth_user": None, "basic_auth_pass": None, "push_token": None, "json_path": None,
    "expected_value": None, "timeout": 0.0, "maxredirects": 10, "dns_resolve_type": None, "dns_resolve_server": None,
}
KUMA_2 = KUMA_1 | {"conditions": "[]", "json_path_operator": None, "bearer_token": None, "ping_count": 1}


def kuma_site(request):
    login = "Basic " + base64.b64encode("ann:p@ss wörd".encode()).decode()
    if request.path == "/private" and (request.headers["Authorization"], request.headers["X-Team"]) != (login, "ops"):
        return 401, ""
    if request.path == "/moved":
        return 302, ""
    if request.path == "/slow":
        time.sleep(2)
    return 500 if request.path == "/broken" else 200, '{"db":"up and running"}'


def accepting(*statuses):
    return {"accepted_statuscodes_json": json.dumps(statuses)}


def record_conditions(*conditions):
    """Returns the column for pairs of an operator and a value, as Kuma's server/monitor-conditions/expression.js reads it."""
    expression = {"type": "expression", "andOr": "and", "variable": "record"}
    return {"conditions": json.dumps([expression | {"operator": operator, "value": value} for operator, value in conditions])}


def from_kuma(columns):
    port = serve(kuma_site)
    site = f"http://127.0.0.1:{port}"
    a, cname, ptr, mx, txt = 1, 5, 12, 15, 16
    dns_port = serve_dns({
        ("example.org", a): socket.inet_aton("192.0.2.7"),
        ("example.org", mx): b"\0\x0a" + dns_name("mail.example.org"),
        ("example.org", txt): b"\x0bv=spf1 -all",
        ("www.example.org", cname): dns_name("example.org"),
        ("7.2.0.192.in-addr.arpa", ptr): dns_name("example.org"),
    })
    dns = {"type": "dns", "hostname": "example.org", "dns_resolve_server": "127.0.0.1", "port": dns_port, "dns_resolve_type": "A"}
    login = {"auth_method": "basic", "basic_auth_user": "ann", "basic_auth_pass": "p@ss wörd"}
    keyword = {"type": "keyword", "url": site}
    # The form saves the fields of other types too.
    unused = {"url": site, "keyword": "gone", "invert_keyword": 1, "headers": '{"A": "b"}', "ignore_tls": 1, "method": "POST"}
    unused |= accepting("404") | {"timeout": 48.0}
    up = [
        {"name": "shop.example.org", "url": site, "keyword": "gone", "headers": "", "auth_method": "", "ignore_tls": 1},
        {"name": "Private", "url": f"{site}/private", "headers": '{\n  "X-Team": "ops"\n}', **login},
        {"name": "Found", **keyword, "keyword": '"db":"up and running"', "maxretries": 2},
        {"name": "Absent", **keyword, "keyword": "error", "invert_keyword": 1},
        {"name": "Login", "url": f"{site}/private", **accepting("200-299", "401")},
        # Kuma judges the status at the end of the redirects, unless it may follow none.
        {"name": "Followed", **keyword, "url": f"{site}/moved", "keyword": "running", **accepting("200-299", "300-399")},
        {"name": "Redirect", "url": f"{site}/moved", "maxredirects": 0, **accepting("302")},
        {"name": "Slow", "url": f"{site}/slow", "interval": 300, "timeout": 240.0},
        {"name": "Port", "type": "port", "hostname": "127.0.0.1", "port": port, "maxretries": 3, "retry_interval": 30, **unused},
        {"name": "Router", "type": "ping", "hostname": "127.0.0.1", **unused, "timeout": 5.0},
        {"name": "Job", "type": "push", "interval": 3600, "push_token": "a" * 10, **unused},
        {"name": "Address", **unused, **dns},
        {"name": "Mail", **dns, "dns_resolve_type": "MX"},
        {"name": "Reverse", **dns, "dns_resolve_type": "PTR", "hostname": "192.0.2.7"},
    ]
    down = [
        {"name": "Broken (old)", "url": f"{site}/broken"},
        {"name": "Missing", **keyword, "keyword": "It's open"},
        {"name": "Present", **keyword, "keyword": "running", "invert_keyword": 1},
        {"name": "Unlocked", "url": site, **accepting("401")},
        {"name": "Too slow", "url": f"{site}/slow", "timeout": 0.8},
        {"name": "No such name", **dns, "hostname": "gone.example.org"},
        {"name": "No such record", **dns, "dns_resolve_type": "AAAA"},
    ]
    skipped = [
        {"name": "Paused", "active": 0},
        {"name": "Upside down", "upside_down": 1},
        {"name": "Post", "method": "POST", "body": "{}"},
        {"name": "NTLM", **login, "auth_method": "ntlm"},
        {"name": "Proxy", "proxy_id": 1},
        {"name": "Query", "type": "json-query", "json_path": "db", "expected_value": "up"},
        {"name": "Group", "type": "group"},
        {"name": "Reverse 6", **dns, "dns_resolve_type": "PTR", "hostname": "2001:db8::7"},
    ]
    is_version_2 = "conditions" in columns
    if is_version_2:
        up += [
            {"name": "Equal", **dns, "dns_resolve_server": "127.0.0.1, ::1", **record_conditions(("equals", "192.0.2.7"))},
            {"name": "Alias", **dns, "dns_resolve_type": "CNAME", "hostname": "www.example.org", **record_conditions(("equals", "example.org"))},
            {"name": "SPF", **dns, "dns_resolve_type": "TXT", **record_conditions(("equals", "v=spf1 -all"))},
        ]
        down.append({"name": "Unequal", **dns, **record_conditions(("equals", "192.0.2.70"))})
        skipped += [
            {"name": "Bearer", "auth_method": "bearer", "bearer_token": "secret"},
            {"name": "Prefix", **dns, **record_conditions(("starts_with", "192."))},
            {"name": "Two", **dns, **record_conditions(("equals", "192.0.2.7"), ("equals", "192.0.2.8"))},
        ]
    with sqlite3.connect("kuma.db") as database:
        database.execute(f"CREATE TABLE monitor (id INTEGER PRIMARY KEY, {', '.join(columns)})")
        rows = [list((columns | row).values()) for row in up + down + skipped]
        database.executemany(f"INSERT INTO monitor VALUES (NULL{', ?' * len(columns)})", rows)

    reasons = {it["name"]: it["reason"] for it in run_recipe(KUMA_RECIPE)}
    assert list(reasons) == [it["name"] for it in skipped], reasons
    assert [reasons[name] for name in ("Paused", "Post", "Group")] == ["paused", "POST", "type group"]
    timeouts = {it["channel"]: it.get("timeout") for it in tomllib.loads(FILE.read_text())["monitor"]}
    expected = {"Private": "16s", "Slow": "60s", "Too-slow": "1s", "Port": None, "Router": "5s" if is_version_2 else None}
    assert {name: timeouts[f"kuma.{name}"] for name in expected} == expected, timeouts
    # This machine may not allow ping.
    edit('probe = "ping://127.0.0.1"', f'probe = "tcp://127.0.0.1:{port}"')
    apply()

    added = monitors()
    assert [added["kuma.Port"][key] for key in ("every_s", "for_s")] == [20, 90], added
    assert added["kuma.Found"]["for_s"] == 40
    assert [name for name, it in added.items() if it.get("probe", {}).get("insecure")] == ["kuma.shop-example-org"]
    [ping_path] = re.findall(r"/v1/ping/[^\s'\"]+", Path("new.env").read_text())
    assert HUB.get(ping_path).text == "OK"

    def channel(row):
        return "kuma." + "-".join(re.findall(r"\w+", row["name"]))

    states = {channel(row): "up" for row in up} | {channel(row): "down" for row in down}
    wait_until(lambda: {name: monitor["state"] for name, monitor in monitors().items()} == states)


SCENARIOS = {
    "ntfy": from_ntfy,
    "healthchecks": from_healthchecks,
    "healthchecks-slugs": lambda: from_healthchecks("a1b2c3d4e5f6g7h8i9j0kl"),
    "kuma-1": lambda: from_kuma(KUMA_1),
    "kuma-2": lambda: from_kuma(KUMA_2),
}
with tempfile.TemporaryDirectory() as directory:
    os.chdir(directory)
    command("account", action="add", name="ann", role="admin", password="correct-horse")
    SCENARIOS[SCENARIO]()
