"""Sends the same requests to the hub and to ntfy, and prints `ok` or the difference for each.

Usage: compare_ntfy.py HUB_ADDRESS NTFY_ADDRESS docs/reference/http-api.md. Both servers must run in UTC.
A check for a deliberate difference names its row in the documentation and the hub's expected response. Such a check fails if
ntfy responds in the same way as the hub.
"""
import datetime
import http.client
import itertools
import json
import sys
import time
from urllib.parse import quote, urlencode

HUB, NTFY = sys.argv[1:3]
with open(sys.argv[3]) as file:
    TABLE = file.read().split("### Differences from ntfy")[1].split("\n#")[0]
DOCUMENTED = {row.split("|")[1].strip() for row in TABLE.splitlines() if row.startswith("| ")} - {"Feature"}
TESTED = set()
TOPICS = (f"t{n}" for n in itertools.count())


def request(server, method, path, headers=None, body=None):
    """Returns the lines of the response, parsed if they are JSON."""
    if isinstance(body, dict):
        body = json.dumps(body)
    connection = http.client.HTTPConnection(server)
    headers = {name: value.encode() for name, value in (headers or {}).items()}
    connection.request(method, path, body.encode() if isinstance(body, str) else body, headers)
    lines = connection.getresponse().read().decode().splitlines()
    connection.close()
    lines = [line.removeprefix("data: ") for line in lines if line and not line.startswith("id: ")]
    return [json.loads(line) if line.startswith("{") else line for line in lines]


def normalize(event):
    """Removes ids, times, the wording of errors, and other server-specific fields."""
    if isinstance(event, str):
        return event
    if "code" in event:
        return {"code": event["code"]}
    event = dict(event)
    if event.get("sequence_id") == event.get("id"):
        event.pop("sequence_id", None)
    if event.pop("time", 0) > time.time() + 600:
        event["scheduled"] = True
    for key in ("id", "expires"):
        event.pop(key, None)
    for action in event.get("actions", []):
        del action["id"]
    attachment = event.get("attachment", {})
    # Hubbub keeps a file as long as its message.
    attachment.pop("expires", None)
    if "size" in attachment:
        del attachment["url"]
        attachment["type"] = attachment["type"].split(";")[0]
    return event


def check(name, run, difference=None):
    """Compares the results of `run` on both servers.

    `difference` declares a deliberate difference: (row in the documentation, expected fields of the hub's last event).
    """
    topic = next(TOPICS)
    hub_result, ntfy_result = ([normalize(event) for event in run(server, topic)] for server in (HUB, NTFY))
    is_ok = hub_result == ntfy_result
    if difference:
        row, fields = difference
        TESTED.add(row)
        is_ok = not is_ok and bool(hub_result) and all(hub_result[-1].get(key) == value for key, value in fields.items())
    print("ok" if is_ok else f"{name!s:.200}: hub {hub_result!s:.400}, ntfy {ntfy_result!s:.400}")


def poll(server, topic, count, query="", stream_format="json", headers=None):
    """Polls a topic once it has `count` messages. ntfy stores messages asynchronously."""
    while len(request(server, "GET", f"/{topic}/json?poll=1&sched=1")) < count:
        time.sleep(0.005)
    return request(server, "GET", f"/{topic}/{stream_format}?poll=1&{query}", headers)


def publish(headers=None, query=None, body="hi", method="POST", path="", fields=None, difference=None):
    """Compares the response to a publish, and the message that a subscriber receives."""

    def run(server, topic):
        target, content = (f"/{topic}{path}", body) if fields is None else ("/", {"topic": topic, **fields})
        while True:
            start = time.monotonic()
            response = request(server, method, f"{target}?{urlencode(query or {})}", headers, content)
            # ntfy limits a template to 100 ms of wall-clock time. Retry a slow rejection, which may be a timeout.
            if server != NTFY or response[0].get("code") != 40045 or time.monotonic() - start < 0.1:
                break
        return response if "code" in response[0] else response + poll(server, topic, 1, "sched=1")

    check((method, path, headers, query, fields or body), run, difference)


# Every alias of every parameter: as a header, in the query, and as a JSON key in three capitalizations.
VIEW = {"action": "view", "label": "Open", "url": "https://example.org/?a=b"}
for names, text, key, value in [
    ("x-title title t", "Tür zu", "title", None),
    ("x-message message m", "one", "message", None),
    ("x-priority priority prio p", "high", "priority", 4),
    ("x-tags tags tag ta", "a, b", "tags", ["a", "b"]),
    ("x-click click", "https://example.org/a", "click", None),
    ("x-icon icon", "https://example.org/a.png", "icon", None),
    ("x-actions actions action", "view, Open, https://example.org", "actions", [VIEW]),
    ("x-markdown markdown md", "yes", "markdown", True),
    ("x-delay delay x-at at x-in in", "2h", "delay", None),
    ("x-sequence-id sequence-id sid", "door-1", "sequence_id", None),
    ("x-attach attach a", "https://example.org/a%20b.png?c", "attach", None),
    ("x-firebase firebase", "no", "firebase", None),
]:
    body = "" if key in ("message", "attach") else "hi"
    for name in names.split():
        publish(headers={name.title(): text}, body=body)
        publish(query={name: text}, body=body)
    publish(query={name: text}, body=None, method="GET", path="/publish")
    for spelling in (key, key.title(), key.upper()):
        publish(fields={spelling: value or text} | ({} if key == "message" else {"message": "hi"}))
    for empty_value in (None, type(value or text)()):
        publish(fields={key: empty_value})
for names, text, body in [
    ("x-filename filename file f", "notes.txt", "text"),
    ("x-unifiedpush unifiedpush up", "1", b"\xff\x00\xfe"),
    ("x-template template tpl", "yes", '{"a":1}'),
]:
    for name in names.split():
        publish(headers={name: text, "m": "{{.a}}"}, body=body)
        publish(query={name: text, "m": "{{.a}}"}, body=body)
publish(fields={"message": "hi", "attach": "https://example.org/a", "Filename": "b.png"})

# Values.
for name, values in {
    "Priority": ["1", "5", "min", "low", "default", "MAX", "urgent", "0", "6", "loud", "u=1, i"],
    "Title": ["a\\nb", "=?UTF-8?B?VMO8cg==?=", "=?utf-8?q?T=C3=BCr?=", "🚨"],
    "Tags": ["a,,b", " a ", "=?UTF-8?B?VMO8cg==?=,b"],
    "Markdown": ["1", "TRUE", "no", "0"],
    "Content-Type": ["text/markdown", "Text/Markdown", "application/json"],
    "Click": ["mailto:ann@example.org", "geo:0,0?q=1"],
    "Icon": ["a.png"],
    "Attach": ["a.png", "https://example.org", "https://example.org/a/"],
    "Sid": ["a b", "x" * 65],
    "At": ["soon", "9", "1500000000"],
    "Actions": [
        "view, a, https://b; http, c, https://d, method=put, headers.X-A=b, body=e, clear=TRUE; copy, f, 42;",
        "broadcast, a, extras.cameraId=3, intent=b",
        "Action=VIEW, LABEL=a, Url = 'https://b', clear=no",
        "view, ' a, b; c ', \"https://b\"",
        "view, it's, https://b?c=d",
        r"""http, a, https://b, body='{"c": "d\n\"e\" \'f\'"}'""",
        "http, a, https://b, method=get, body=",
        "http, a, https://b, method=GET, body=c",
        "view, a, https://b, clear=maybe",
        "view, a, https://b, x=1",
        "view, 'a' b, https://b",
        "view, 'a",
        "jump, a, b",
        "view,a,b;" * 4,
        "[]",
        "[1]",
        '[{"Action": "HTTP", "Label": "a", "URL": "https://b", "Method": "get", "headers": {}, "body": "", "intent": null}]',
    ],
}.items():
    for value in values:
        publish(headers={name: value})
for body in ["", " a\n", "a\\nb", "Tür 🚪", '{"a": 1}']:
    publish(body=body, method="PUT")
publish(headers={"Message": "a\\nb"}, body="")
publish(headers={"Title": "header"}, query={"title": " query "})
publish(query={"title": " query "})
publish(headers={"Up": "1"}, body="")
publish(headers={"Content-Encoding": "aes128gcm"}, body=b"\xff\x00")
publish(headers={"User-Agent": "Mozilla/5.0 (Windows NT 10.0) WindowsPowerShell/5.1"}, method="GET", path="/trigger", body=None)
publish(method="GET", path="/send", body=None)
publish(path="/door")
publish(path="/door", method="DELETE", body=None)
for path in ("/door/clear", "/door/read"):
    publish(path=path, method="PUT", body=None)
for fields in [
    {"message": " C:\\new\n", "title": " a\nb "},
    {"message": "half \ud83d", "title": "\ude00"},
    {"tags": ["a,b", None, " c", ""]},
    {"message": "hi", "template": 5, "unknown": {}},
    *({"priority": value} for value in (6, -1, 4.0, "4")),
    *({key: 1} for key in ("title", "tags", "actions", "markdown")),
    {"tags": [1]},
]:
    publish(fields=fields)
publish(headers={"X-Priority": "5", "X-Markdown": "1", "X-Title": "a"}, fields={"priority": 0, "markdown": False, "title": "b"})


def check_due_time(text):
    """Checks that both servers schedule `text` for the same minute. Retries if the clock's minute changes between the requests."""
    while True:
        start = time.time()
        hub_result, ntfy_result = (request(server, "POST", f"/later?at={quote(text)}")[0] for server in (HUB, NTFY))
        if start // 60 == time.time() // 60:
            break
    is_ok = "time" in hub_result and hub_result["time"] // 60 == ntfy_result.get("time", 0) // 60
    print("ok" if is_ok else f"{text}: hub {hub_result}, ntfy {ntfy_result}")


DAY = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(days=2)
for text in [
    *("30m", "1.5h", "1h30m", "3 hours", "10 mins", "1d", "2 days", str(int(DAY.timestamp()))),
    *("in 2 hours", "in an hour", "in half an hour", "in five minutes", "within 2 hours"),
    *("tomorrow", "tomorrow, 10am", "tomorrow at 9:30pm", "10am tomorrow", "tomorrow 5 p.m.", "tomorrow 17:30"),
    *(f"tomorrow {part}" for part in ("morning", "noon", "afternoon", "evening")),
    *(f"{DAY:%A}", f"{DAY:%A}, 6am", f"on {DAY:%a} at 6pm"),
]:
    check_due_time(text)

# Templates.
DATA = {"s": "a b", "n": 5, "f": 1.25, "l": [3, 1], "o": {"k": "v", "a": [{"b": True}]}, "z": None, "id": 12345678}


def template(text, difference=None):
    publish(query={"tpl": "1", "m": text, "t": text}, body=DATA, difference=difference)


for text in [
    "{{.s}} {{.n}} {{.f}} {{.l}} {{.o}} {{.z}} {{.none}} {{.none.x}}",
    '{{if eq .s "x"}}1{{else if gt .n 4.0}}2{{else}}3{{end}}{{if and .n (not .z) (or .none .s)}}4{{end}}',
    "{{range $i, $v := .l}}{{$i}}={{$v}}{{$.s}};{{else}}none{{end}}{{range $k, $v := .o}}{{$k}}{{end}}",
    "{{range .l}}{{if eq . 1.0}}{{break}}{{end}}{{.}}{{end}}{{with .o}}{{.k}}{{end}}",
    "{{(index .o.a 0).b}} {{len .l}} {{slice .l 0 1}} {{- /* note */ -}} !",
    '{{printf "%.1f %5.2f %s %q 100%%" .n .f .s .s}} {{print .n .s}} {{urlquery .s}} {{html "<"}}',
    '{{.s | upper}} {{"A" | lower}} {{.s | title}} {{trim " a "}} {{.s | quote}} {{toString .n}} {{repeat 2 .s}}',
    '{{trimPrefix "a" .s}} {{trimSuffix "b" .s}} {{trunc 1 .s}} {{trunc -1 .s}} {{replace " " "-" .s}}',
    '{{contains "a" .s}} {{hasPrefix "b" .s}} {{hasSuffix "b" .s}} {{splitList " " .s | join "+"}} {{toJSON .o}}',
    '{{.none | default "d"}} {{.s | default "d"}} {{coalesce .z .s}} {{empty .z}} {{ternary 1 2 false}}',
    '{{first .l}} {{last .l}} {{list 1 2}} {{has "a" (list "a")}} {{hasKey .o "k"}}',
    '{{squote .s}} {{trimAll "ab" .s}}! {{cat .s 1}} {{plural "a" "b" 1}} {{substr 1 -1 .s}} {{substr 0 1 .s}} {{atoi "7" | add1}}',
    '{{toPrettyJSON .o | indent 2}}{{nindent 1 .s}}',
    '{{rest .l}} {{initial .l}} {{reverse .l}} {{sortAlpha .l}} {{list 1 2 1 | uniq}} {{until 3}}',
    '{{keys .o | sortAlpha}} {{get .o "k"}}{{get .o "none"}} {{dict "a" 1 "b" | toJSON}}',
    "{{add 1 .n}} {{sub .n 1}} {{mul .n 2}} {{div .n 2}} {{mod .n 2}} {{max 1 .n}} {{min 1 .n}}",
    '{{round .f 1}} {{floor .f}} {{ceil .f}}',
    r'{{"\\"}} {{"\u00fc!"}} {{`\d`}} {{"}}"}}',
    '{{sha1sum .s}} {{sha256sum .s}} {{sha512sum .s}} {{adler32sum .s}} {{b64enc .s}} {{b64dec "YSBi"}}',
    r'{{regexMatch "^a\\s" .s}} {{regexMatch "(" .s}} {{regexFind "[b-z]+" .s}} {{regexQuoteMeta "1.2-(x)"}}',
    '{{regexFindAll "[0-9]" "a1b2c3" 2}} {{mustRegexFindAll "x*" "axb" -1}} {{regexFindAll "z" .s -1}}',
    '{{regexReplaceAll "a(x*)(?P<e>b)" "-ab-axxb-" "${1}W$e$$"}} {{regexReplaceAllLiteral "b*" "abc" "$1"}}',
    '{{regexSplit "z+" "pizza" -1}} {{regexSplit "" "abc" -1 | len}} {{regexSplit "," ",a,b," -1 | toJSON}}',
    '{{regexSplit "," "a,b,c" 2}} {{regexSplit "," "a" 0}} {{regexSplit "," "" -1 | len}}',
    '{{mustRegexMatch "(" .s}}',
    '{{regexFind "(" .s}}',
    '{{date "Monday Mon January Jan Month 2006 06 01 1 02 _2 2 002 15 03 3 04 4 05 5 PM pm" 1772719389}}',
    '{{dateInZone "MST Z07:00 -07:00 -0700 -07 05.000 05.999" 12345678 "UTC"}} {{htmlDate 0}} {{htmlDateInZone 0 "UTC"}}',
    '{{$t := toDate "2006-01-02T15:04:05Z07:00" "2026-03-05T14:03:09.25+02:00"}}{{$t}} {{unixEpoch $t}} {{date "15:04:05.00" $t}}',
    '{{toDate "2 Jan 06 3:04PM" "5 Mar 26 2:03PM" | dateModify "-1.5h" | dateModify "x"}} {{toDate "2006" "x"}}',
    '{{duration "95"}} {{duration "3600"}} {{durationRound "2h10m5s"}} {{durationRound "2400h10m5s"}} {{durationRound "1h"}}',
    '{{now | dateModify "-90m" | durationRound}} {{now | dateModify "-90m" | ago | trunc 5}} {{now | date "2006" | len}}',
    '{{mustToDate "2006" "x"}}',
    '{{now | mustDateModify "x"}}',
    "{{if .none}}x{{end}}",
    "{{if}}",
    "{{unknown}}",
    "{{.s.x}}",
    "{{div 1 0}}",
    '{{define "a"}}{{end}}',
    "{{range 9000}}xxxx{{end}}",
]:
    template(text)
publish(query={"tpl": "1", "m": "{{.s}}\\n{{.n}}", "p": "{{.n}}"}, body=DATA)
publish(query={"tpl": "1", "p": "{{.s}}"}, body=DATA)
publish(query={"tpl": "1", "m": "x"}, body="not JSON")
publish(query={"tpl": "unknown"}, body=DATA)
publish(query={"tpl": "1", "m": "{{.s}}"}, fields={"message": json.dumps(DATA), "title": "{{.n}}"})
publish(query={"tpl": "grafana"}, body={"status": "firing", "title": "CPU", "message": "90 %"})

# Subscriptions.
FIRST_ID = {}
for server in (HUB, NTFY):
    FIRST_ID[server] = request(server, "POST", "/feed", {"Title": "a", "Tags": "x,y", "Priority": "5"}, "one\nline")[0]["id"]
    poll(server, "feed", 1)
    request(server, "POST", "/feed", {"Tags": "x"}, "two")
    poll(server, "feed", 2)
    request(server, "POST", "/feed", {"In": "1h", "Title": "a"}, "later")
for names, values in [
    ("x-since since si", ["all", "none", "latest", "1h", "1000", "ID", "soon"]),
    ("x-scheduled scheduled sched", ["1", "no"]),
    ("x-id id", ["ID"]),
    ("x-message message m", ["two"]),
    ("x-title title t", ["a", "b"]),
    ("x-priority priority prio p", ["max", "3,4", "9"]),
    ("x-tags tags tag ta", ["x", "x,y"]),
]:
    for name, value in itertools.product(names.split(), values):
        value_for = lambda server: value.replace("ID", FIRST_ID[server])
        check((name, value), lambda server, _: poll(server, "feed", 3, urlencode({name: value_for(server)})))
        check((name, value), lambda server, _: poll(server, "feed", 3, headers={name: value_for(server)}))
for stream_format in ("json", "sse", "raw"):
    check(stream_format, lambda server, _: poll(server, "feed,empty", 3, "sched=1&title=a", stream_format))
for name in ("x-poll", "poll", "po"):
    check(name, lambda server, _: request(server, "GET", f"/feed/json?{name}=1"))
    check(name, lambda server, _: request(server, "GET", "/feed/json", {name: "yes"}))
for path in ("/feed/auth", "/feed?up=1", "/_matrix/push/v1/notify", "/a/b/c"):
    check(path, lambda server, _: request(server, "GET", path))


def check_caching(method, path, headers=None, fields=None):
    """Compares the response to a publish, and whether a poll returns the message."""

    def run(server, topic):
        body = {"topic": topic, "message": "hi", **fields} if fields else "hi" if method == "POST" else None
        response = request(server, method, path.format(topic), headers, body)
        # ntfy stores messages in order, so once this marker is stored, the first message has been processed.
        marker_id = request(server, "POST", f"/{topic}", None, "last")[0]["id"]
        while not any(event["id"] == marker_id for event in request(server, "GET", f"/{topic}/json?poll=1")):
            time.sleep(0.005)
        return response + poll(server, topic, 1, "sched=1")

    check((method, path, headers, fields), run)


for name in ("x-cache", "cache"):
    check_caching("POST", "/{}", {name.title(): "no"})
    check_caching("POST", f"/{{}}?{name}=no")
for value in ("0", "FALSE", "never", "yes", "1", "True", ""):
    check_caching("POST", "/{}", {"Cache": value})
for fields in ({"cache": "no"}, {"Cache": "yes"}, {"cache": ""}, {"cache": False}, {"cache": "no", "delay": "1h"}):
    check_caching("POST", "/", fields=fields)
check_caching("GET", "/{}/publish?cache=no")
check_caching("POST", "/{}", {"Cache": "no", "In": "1h"})

# Deliberate differences.
publish(body="x" * 5000, difference=("long text", {"message": "x" * 5000}))
publish(body=b"caf\xe9 au lait", difference=("Latin-1", {"message": "café au lait"}))
publish(headers={"Message": "a"}, difference=("other text", {"message": "a\nhi"}))
publish(fields={"text": "a"}, difference=("other text", {"message": "text: a"}))
publish(headers={"Click": "door"}, difference=("`Click`", {"click": None, "message": "hi"}))
check("poll id", lambda server, topic: request(server, "POST", f"/{topic}?poll-id=a"), ("`Poll-ID`", {"event": "message"}))
for name in "x-email x-e-mail email e-mail mail e x-call call".split():
    publish(headers={name: "yes"}, difference=("`Email`, `Call`", {"message": "hi"}))
publish(fields={"message": "hi", "email": "", "call": None})
publish(headers={"In": "30d"}, difference=("`At`", {"scheduled": True}))
publish(headers={"At": f"{DAY:%Y-%m-%dT%H:%M:%SZ}"}, difference=("`At`", {"scheduled": True}))
publish(headers={"At": "yesterday"}, difference=("`At`", {"code": 40004}))
publish(headers={"Actions": "view, a"}, difference=("`Actions`", {"message": "hi"}))
publish(headers={"Actions": "view, a=b, https://c,"}, difference=("`Actions`", {"message": "hi"}))
template("{{.id}} {{eq .n 5}}", ("numbers in templates", {"message": "12345678 true"}))
template('{{urlParse "a"}}', ("template functions", {"code": 40043}))
template('{{dateInZone "15" 0 "Europe/Berlin"}}', ("times in templates", {"code": 40045}))
template('{{date "2006" .id}}', ("times in templates", {"message": "1970"}))
template('{{regexMatch "(?i)ü" "Ü"}}', ("regular expressions", {"message": "false"}))
publish(query={"tpl": "1", "tags": "{{.n}}"}, body=DATA, difference=("templated fields", {"tags": ["5"]}))
publish(query={"tpl": "grafana", "t": "mine"}, body={"title": "CPU"}, difference=("built-in templates", {"title": "mine"}))

print("ok" if TESTED == DOCUMENTED else f"not both tested and documented: {TESTED ^ DOCUMENTED}")
