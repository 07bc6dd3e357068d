"""Validates /openapi.json, calls every operation in it, and validates each request and response against its schema.

Usage: openapi.py ADDRESS TOKEN SECOND_ADDRESS SECOND_TOKEN, with the operator tokens of two hubs. The script stops both hubs.
An undocumented key is an error.
"""

import json
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
from jsonschema import Draft202012Validator
from openapi_spec_validator import OpenAPIV31SpecValidator
from websockets.sync.client import connect

ADDRESS, TOKEN, SECOND_ADDRESS, SECOND_TOKEN = sys.argv[1:]


def client(address, secret, user=""):
    return httpx.Client(base_url=f"http://{address}", auth=(user, secret), timeout=None, trust_env=False)


ADMIN = client(ADDRESS, TOKEN)
DOCUMENT = ADMIN.get("/openapi.json").json()
OpenAPIV31SpecValidator(DOCUMENT).validate()

OPERATIONS = {
    operation["operationId"]: (method, path, operation)
    for path, item in DOCUMENT["paths"].items()
    for method, operation in item.items()
    if method != "parameters"
}
# A valid link exists only in a mail or a push notification, so only the errors of these operations are validated.
NEEDS_NOTIFICATION = {"ack_link", "ack_link_get", "ack_call"}
CALLED_OPERATIONS, COVERED_SCHEMAS = set(), set()
for name, schema in DOCUMENT["components"]["schemas"].items():
    assert schema["description"], name
    assert all(field["description"] for field in schema.get("properties", {}).values()), name
    if schema.get("type") == "object":
        schema.setdefault("additionalProperties", False)


def validate(value, schema):
    validator = Draft202012Validator({**schema, "components": DOCUMENT["components"]})
    validator.validate(value)
    record_coverage(value, schema, validator)
    return value


def record_coverage(value, schema, validator):
    """Records in COVERED_SCHEMAS the named schemas that `value` and its nested values match."""
    if "$ref" in schema:
        name = schema["$ref"].rsplit("/", 1)[1]
        COVERED_SCHEMAS.add(name)
        schema = DOCUMENT["components"]["schemas"][name]
    for branch in schema.get("anyOf", []):
        if validator.evolve(schema=branch).is_valid(value):
            record_coverage(value, branch, validator)
    if isinstance(value, list):
        for item in value:
            record_coverage(item, schema.get("items", {}), validator)
    if isinstance(value, dict):
        for key, item in value.items():
            record_coverage(item, schema.get("properties", {}).get(key, {}), validator)


def call(id, via=ADMIN, status=200, path={}, **request):
    """Calls an operation, and returns its validated response: a JSON value, a list of events, or text."""
    method, template, operation = OPERATIONS[id]
    if "json" in request:
        validate(request["json"], operation["requestBody"]["content"]["application/json"]["schema"])
    response = via.request(method, template.format_map({"channel": "ops", "sequence_id": "s1", **path}), **request)
    assert response.status_code == status, (id, response.text)

    if status < 300 or id in NEEDS_NOTIFICATION:
        CALLED_OPERATIONS.add(id)
    documented = operation["responses"][str(status) if status < 300 else "default"]
    content = (DOCUMENT["components"]["responses"]["Error"] if "$ref" in documented else documented)["content"]
    if "*/*" in content:
        return response.text
    media_type = response.headers["content-type"].split(";")[0]
    schema, lines = content[media_type]["schema"], response.text.splitlines()
    if media_type == "application/json":
        return validate(response.json(), schema)
    if media_type in ("text/plain", "text/html", "text/calendar"):
        return validate(response.text, schema)
    if media_type == "text/event-stream":
        lines = [line.removeprefix("data: ") for line in lines if line.startswith("data: ")]
    return [validate(json.loads(line), schema) for line in lines]


def command(verb, /, via=ADMIN, **arguments):
    return call(verb, via, json=arguments)


def query(verb, /, via=ADMIN, **arguments):
    call(f"{verb}_get", via, params=arguments)
    return command(verb, via, **arguments)


def wait_until(condition):
    while not (result := condition()):
        time.sleep(0.01)
    return result


def open_tcp(data, expected):
    """Opens a connection to the client port, sends bytes, and reads until `expected` has arrived."""
    connection, received = socket.create_connection(ADDRESS.split(":")), b""
    connection.sendall(data)
    while expected not in received:
        received += (chunk := connection.recv(4096))
        assert chunk, received
    return connection


def ntfy_api():
    file = call("upload", params={"for": "ops", "filename": "a.txt"}, content="a file")["attachment"]
    assert call("download", path={"name": file["url"].rsplit("/", 1)[1]}) == "a file"
    headers = {
        "Title": "t",
        "Priority": "5",
        "Tags": "a,b",
        "Click": "https://example.org",
        "Icon": "https://example.org/i.png",
        "Markdown": "yes",
        "Actions": "http, Close, https://example.org, method=PUT, headers.a=b, body=x; broadcast, B, intent=i, extras.a=b; copy, C, v",
    }
    assert len(call("put", headers=headers, content="all fields")["actions"]) == 3
    assert call("post", headers={"Filename": "b.txt"}, content="attached")["attachment"]
    assert call("post", params={"up": "1"}, content=b"\xff")["encoding"] == "base64"
    call("post", headers={"At": "1h"}, content="later")
    call("post_json", json={"topic": "ops", "message": "as JSON"})
    call("trigger", params={"message": "by GET"})
    for id in ("replace", "clear", "retract", "auth", "health", "health_ready", "health_paging", "version", "account_get"):
        call(id)

    poll = {"poll": "1", "scheduled": "1"}
    for id in ("subscribe_json", "subscribe_sse"):
        assert {event["event"] for event in call(id, params=poll)} >= {"message", "message_clear", "message_delete"}
    assert "all fields" in call("subscribe_raw", params=poll)
    schema = OPERATIONS["subscribe_ws"][2]["responses"]["101"]["content"]["application/json"]["schema"]
    with connect(f"ws://{ADDRESS}/ops/ws?since=all", open_timeout=None, proxy=None) as websocket:
        assert [validate(json.loads(websocket.recv()), schema)["event"] for _ in range(2)] == ["open", "message"]
    CALLED_OPERATIONS.add("subscribe_ws")

    assert call("history", status=400, json={"channel": "a..b"})["code"] == 40009


def channels():
    command("create", channel="jobs", keep="1d", topic="work")
    command("create", channel="jobs", keep="2d", dry_run=True)
    assert query("topic", channel="jobs")["set_by"]
    assert query("lookup", name="home/door")["channel"] == "home.door"
    assert query("parse", line="who ops")["args"] == {"channel": "ops"}
    with open_tcp(b"name bob\nsubscribe jobs group=workers ack=on\nping\n", b"pong"):
        command("publish", channel="jobs", data={"n": 1}, headers={"a": "b"}, reply="answers")
        command("msg", to="bob", data="hi")
        query("whois", name="bob")
        assert query("who", channel="jobs")["clients"] and query("groups")["groups"]
        command("group", action="retry", group="workers", channel="jobs")
        command("kick", name="bob")
    wait_until(lambda: query("clients", state="closed")["clients"])
    command("group", action="delete", group="workers", channel="jobs")

    command("import", messages=query("history", channel="jobs")["messages"])
    scheduled = command("schedule", channel="jobs", key="k", at="1h", data="x", headers={"a": "b"}, reply="answers")
    assert query("schedules")["schedules"] and query("channels")["channels"]
    command("cancel", schedule_id=scheduled["id"])
    command("delete", channel="jobs")


def mqtt():
    # Sends an MQTT 3.1.1 CONNECT with a persistent session and a retained PUBLISH with QoS 1, and waits for the PUBACK.
    packets = b"\x10\x0d\0\x04MQTT\x04\0\0\0\0\x01c" + b"\x33\x06\0\x01r\0\x01x"
    open_tcp(packets, b"\x40\x02\0\x01").close()
    wait_until(lambda: query("retained")["retained"])
    command("unretain", channel="r")
    command("discard", session_id=wait_until(lambda: query("sessions")["sessions"])[0]["id"])


def server():
    for verb in ("help", "ip", "ping", "servers", "services", "stats", "welcome"):
        query(verb)
    query("reverse", text="ab")
    command("request", service="echo", data=[1])


def alerting():
    # The hub is its own webhook receiver.
    route = command("route", action="add", source="ops", target=f"http://{ADDRESS}/hooks")["route"]
    assert command("route", action="test", route_id=route["id"])["results"][0]["accepted"]
    alert = command("alert", action="open", channel="ops", key="db1", title="db1", text="disk full")["alert"]
    wait_until(lambda: query("alerts", alert_id=alert["id"])["alerts"][0].get("deliveries"))
    command("silence", channel="ops", reason="maintenance", **{"for": "1h"})
    assert command("silence", channel="backups", hours="2-4", tz="UTC")["silences"][0]["spec"]
    assert query("silences")["silences"] and query("routes")["routes"] and query("pushkey")["key"]
    command("alert", action="ack", channel="ops", key="db1", **{"for": "1h"})
    command("alert", action="resolve", channel="ops", key="db1", note="freed some space")
    assert query("report")["policies"][0]["time_to_resolve"]
    command("silence", channel="ops", **{"for": "off"})
    command("route", action="delete", route_id=route["id"])
    for id in NEEDS_NOTIFICATION:
        call(id, status=404, path={"token": "forged"})

    call("heartbeat_ping", status=201, path={"token": TOKEN}, params={"create": "1"})
    key = command("monitor", action="add", channel="ops", cron="0 3 * * *", tz="UTC")["ping_url"].split("/")[-2]
    for id in ("heartbeat_ping_get", "heartbeat_signal", "heartbeat_signal_get"):
        assert call(id, path={"token": key, "signal": "start"}) == "OK"
    assert query("monitors", match="ops")["monitors"][0]["runs"]
    call("status", status=404)
    command("monitor", action="add", channel="ops", cron="0 3 * * *", tz="UTC", public="Backup", note="Runs at night")
    wait_until(lambda: ADMIN.get("/v1/status").is_success)
    with httpx.Client(base_url=ADMIN.base_url, trust_env=False) as visitor:
        assert [monitor["name"] for monitor in call("status", visitor)["monitors"]] == ["Backup"]
    command("monitor", action="delete", channel="ops")
    check = command("monitor", action="add", channel="ops", probe="tcp://127.0.0.1:1", warn=["ms < 100"], dry_run=True)
    assert check["monitor"]["state"] == "pending" and "refused" in check["reading"]["data"]


def inbound_webhooks():
    for id in ("alertmanager", "grafana"):
        call(id, json={"status": "firing", "groupKey": id, "alerts": [{"labels": {"alertname": "DiskFull"}}]})
    assert call("grafana", json={"state": "paused"}) == {}
    for id in ("pagerduty", "pagerduty_enqueue"):
        call(id, status=202, json={"event_action": "trigger", "payload": {"summary": "disk full"}})
        call(id, status=400, json={})
    call("gotify", json={"message": "hi"})
    call("gotify", status=400, json={})
    for id in ("slack", "slack_token", "mattermost"):
        assert call(id, path={"token": TOKEN}, json={"text": "hi"}) == "ok"
    for id in ("discord", "discord_token"):
        assert call(id, path={"token": TOKEN}, params={"wait": "true"}, json={"content": "hi"})["id"]


def accounts():
    command("account", action="add", name="root", role="admin")
    command("account", action="add", name="ann", password="correct-horse")
    command("allow", who="ann", subject=">", access="read-write")
    command("deny", who="ann", subject="secret")
    ann = client(ADDRESS, "correct-horse", user="ann")
    restricted = command("token", action="create", of="ann", expires="1d", can="write=ops")
    call("account_token", ann, json={"label": "phone"})
    setup = command("totp", ann, action="setup")
    assert setup["password_uses"]
    code = subprocess.check_output(["oathtool", "--totp", "--base32", setup["secret"]], text=True)
    assert command("totp", ann, action="on", secret=setup["secret"], code=code.strip())["recovery_codes"]
    assert command("rekey", dry_run=True)["replace_by_hand"]
    command("ban", target="192.0.2.1", reason="spam", **{"for": "1h"})
    assert all(query("access").values())
    assert query("access", who="ann", permission="read", subject="ops")["allowed"]
    command("unban", target="192.0.2.1")
    command("token", action="delete", of=restricted["id"])
    command("totp", action="off", account="ann")
    command("password", ann, password="battery-staple")


def people():
    invitation = command("invite", action="create", label="Bob")
    assert query("invites")["invites"]
    assert command("qr", text=invitation["token"])["rows"]
    command("signup", token=invitation["token"])
    command("signup", token=invitation["token"], name="bob", password="correct-horse")
    command("profile", account="bob", display_name="Bob Öz")
    assert query("people")["people"]
    command("private", action="create", channel="leads", members=["bob"])
    assert query("members", channel="leads")["members"] == ["bob"]


def ask_and_answer():
    bob = client(ADDRESS, command("token", action="create", of="bob")["token"])
    with ThreadPoolExecutor() as pool:
        asked = pool.submit(call, "ask", path={"channel": "@bob"}, params={"wait": "1m"}, content="Deploy?")
        questions = wait_until(lambda: [alert for alert in command("alerts", bob)["alerts"] if "question" in alert])
        command("answer", bob, alert_id=questions[0]["id"], choice="yes")
        assert asked.result() == "yes\n"


def on_call():
    hook = f"http://:{TOKEN}@{ADDRESS}/hooks"
    contact = command("contact", action="add", person="bob", target=hook, label="Pager", priority="2")["contact"]
    assert command("contact", action="test", person="bob")["results"][0]["accepted"]
    assert query("contacts", person="bob")["contacts"][0]["state"] == "ok"
    command("provider", action="set", kind="mail", url="smtp://hub:secret@127.0.0.1:9", **{"from": "hub@example.org"})
    assert not command("provider", action="test", kind="mail", url="mailto:ann@example.org")["results"][0]["accepted"]
    assert query("providers")["providers"][0]["state"] == "failing"
    command("rotation", action="set", name="day", people=["ann", "bob"], every="1d", tz="UTC")
    assert command("rotation", action="override", name="day", people=["bob"], **{"for": "1h"})["rotation"]["overrides"]
    assert query("rotations", name="day")["rotations"][0]["shifts"]

    policy = {"action": "set", "name": "leads", "channels": "leads", "steps": ["person:ann", f"5m=rotation:day,{hook}"]}
    assert command("policy", dry_run=True, preview={"priority": 4}, **policy)["follows"] == "leads"
    assert command("policy", repeat="10m", **policy)["secrets"]
    assert command("policy", action="test", name="leads")["results"][0]["accepted"]
    assert query("policies")["policies"] and query("oncall", channel="leads")["problems"]
    assert command("alert", action="open", channel="leads", text="disk full")["alert"]["skipped"]
    wait_until(lambda: query("report", policy="leads")["policies"][0]["people"])
    command("alert", action="resolve", channel="leads")
    ask_and_answer()
    assert command("contact", action="delete", target=str(contact["id"]))["warning"]
    command("policy", action="delete", name="leads")
    command("rotation", action="delete", name="day")


def conversations():
    bob = client(ADDRESS, command("token", action="create", of="bob")["token"])
    command("conversation", bob, action="add", channel="leads", notify="mentions")
    sent = {"channel": "leads", "message_id": command("publish", bob, channel="leads", data="cert expird")["id"]}
    command("edit", bob, data="cert expired", **sent)
    assert query("search", bob, text="expired cert")["messages"]
    command("read", bob, **sent)
    command("msg", bob, to="ann", data="hi")
    assert query("conversations", bob)["conversations"]
    command("redact", bob, **sent)
    secret = command("calendar", bob, action="create")["url"].split("/")[-1].removesuffix(".ics")
    assert call("calendar_feed", path={"secret": secret}, params={"person": "bob"}).startswith("BEGIN:VCALENDAR")
    command("calendar", bob, action="delete")


for scenario in (ntfy_api, channels, mqtt, server, alerting, inbound_webhooks, accounts, people, on_call, conversations):
    scenario()
command("drain")
command("shutdown", client(SECOND_ADDRESS, SECOND_TOKEN))

assert CALLED_OPERATIONS == OPERATIONS.keys(), f"not called: {OPERATIONS.keys() - CALLED_OPERATIONS}"
# StoreInfo appears only if the hub uses PostgreSQL or its database is failing.
uncovered = DOCUMENT["components"]["schemas"].keys() - COVERED_SCHEMAS - {"StoreInfo"}
assert not uncovered, f"no response has exercised {uncovered}"
