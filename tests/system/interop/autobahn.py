"""Runs sections 1 to 7 of the Autobahn test suite against the websocket_echo example. See ../README.md.

Usage: python3 autobahn.py WSTEST WEBSOCKET_ECHO
"""

import collections
import json
import pathlib
import subprocess
import sys
import tempfile

wstest, echo = sys.argv[1:]
reports = pathlib.Path(tempfile.mkdtemp(prefix="autobahn-"))
server = subprocess.Popen([echo], stdout=subprocess.PIPE, text=True)
try:
    spec = {
        "outdir": str(reports),
        "servers": [{"agent": "hubbub", "url": f"ws://127.0.0.1:{int(server.stdout.readline())}"}],
        "cases": [f"{section}.*" for section in range(1, 8)],
    }
    (reports / "spec.json").write_text(json.dumps(spec))
    subprocess.run([wstest, "-m", "fuzzingclient", "-s", reports / "spec.json"], check=True, stdout=subprocess.DEVNULL)
finally:
    server.kill()

cases = json.loads((reports / "index.json").read_text())["hubbub"]
outcomes = {name: (case["behavior"], case["behaviorClose"]) for name, case in cases.items()}
failed = {name: outcome for name, outcome in outcomes.items() if not set(outcome) <= {"OK", "INFORMATIONAL"}}
print(dict(collections.Counter(behavior for behavior, _ in outcomes.values())), "in", reports / "index.html")
if failed or not cases:
    sys.exit(f"failed: {failed}")
