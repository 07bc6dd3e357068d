"""Gives a hub and Chromium the same odd sites, and fails unless their verdicts agree. Usage: odd_sites.py HUBBUB

A site is up if it has a 2xx status and shows WORD. HUBBUB is the path of the CLI, which finds the hub through its
environment. CHROMIUM is the path of the browser executable.
"""

import gzip
import json
import os
import socketserver
import subprocess
import sys
import threading
import time
import zlib

from playwright.sync_api import Error, sync_playwright

WORD = "Büro"
TEXT = f"<p>Das {WORD} ist offen</p>"
PAGE = TEXT.encode()
HTML = b"Content-Type: text/html; charset=utf-8"


def page(*lines, body=PAGE, status=b"HTTP/1.1 200 OK", media=HTML):
    """Returns a response that ends with the connection."""
    return b"\r\n".join([status, media, *lines, b"", body])


def redirect(location, *lines, code=302):
    return page(b"Location: " + location, *lines, body=b"", status=b"HTTP/1.1 %d Moved" % code)


def compressed(coding, body):
    return page(b"Content-Encoding: " + coding, body=body)


def chunked(body, **options):
    return page(b"Transfer-Encoding: chunked", body=body, **options)


def brotli(data):
    """Returns one uncompressed meta-block, and an empty last one (RFC 7932)."""
    return ((len(data) - 1) << 4 | 1 << 20).to_bytes(3, "little") + data + b"\x03"


def zstd(data):
    """Returns a frame with one raw block (RFC 8878)."""
    return b"\x28\xb5\x2f\xfd\x20" + bytes([len(data)]) + (len(data) << 3 | 1).to_bytes(3, "little") + data


def needs_cookie(cookie):
    """Returns a site that redirects until it gets back the cookie `seen`."""
    return lambda request: page() if b"seen=1" in request else redirect(b"/", b"Set-Cookie: " + cookie)


def hops(count):
    def answer(request):
        done = int(request.split()[1][1:] or 0)
        return page() if done == count else redirect(b"/%d" % (done + 1))

    return answer


def endless(_):
    yield page()
    while True:
        yield b"<p>" + b"more " * 200
        time.sleep(0.05)


CHUNK = b"%x\r\n%s\r\n" % (len(PAGE), PAGE)
UNDECLARED = b"Content-Type: text/html"

# A site is a response, or a function of the request that returns one or yields its parts.
UP = {
    "plain": page(),
    "HTTP/1.0": page(status=b"HTTP/1.0 200 OK"),
    "status line in lowercase": page(status=b"http/1.1 200 ok"),
    "chunks in HTTP/1.0": chunked(CHUNK + b"0\r\n\r\n", status=b"HTTP/1.0 200 OK"),
    "chunks announced but absent in HTTP/1.0": chunked(PAGE, status=b"HTTP/1.0 200 OK"),
    "chunks with bare line feeds": chunked(CHUNK.replace(b"\r\n", b"\n") + b"0\n\n"),
    "no reason phrase": page(status=b"HTTP/1.1 200"),
    "reason phrase in Latin-1": page(status=b"HTTP/1.1 200 Tr\xe8s bien"),
    "empty line before the status": b"\r\n" + page(),
    "early hints": b"HTTP/1.1 103 Early Hints\r\n\r\n" + page(),
    "bare line feeds": page().replace(b"\r\n", b"\n"),
    "folded header": page(b"Policy: a;\r\n  b"),
    "header folded with a line feed": page(b"Policy: a;\n  b"),
    "space in a name": page(b"Served By: web1"),
    "space before a colon": page(b"Content-Encoding : gzip", body=gzip.compress(PAGE)),
    "line without a colon": page(b"hello"),
    "two spaces in the status line": page(status=b"HTTP/1.1  200 OK"),
    "carriage return alone": page(b"A: b\rC: d"),
    "length that is no number": page(b"Content-Length: many"),
    "control byte in a cookie": page(b"Set-Cookie: a=\x01b"),
    "Latin-1 in a header": page(b"Server: caf\xe9"),
    "large header": page(b"Policy: " + b"x" * 200_000),
    "many headers": page(*[b"Link: </a>"] * 500),
    "length twice": page(*[b"Content-Length: %d" % len(PAGE)] * 2),
    "bytes after the length": page(b"Content-Length: %d" % len(PAGE), body=PAGE + b"rest"),
    "length beside chunks": page(b"Content-Length: 1", b"Transfer-Encoding: chunked", body=CHUNK + b"0\r\n\r\n"),
    "chunk extension and trailer": chunked(b"1;a=b\r\n \r\n" + CHUNK + b"0\r\nA: b\r\n\r\n"),
    "space after a chunk size": chunked(b"1  \r\n \r\n" + CHUNK + b"0\r\n\r\n"),
    "gzip": compressed(b"gzip", gzip.compress(PAGE)),
    "gzip without its trailer": compressed(b"gzip", gzip.compress(PAGE)[:-8]),
    "gzip twice": compressed(b"gzip, gzip", gzip.compress(gzip.compress(PAGE))),
    "deflate": compressed(b"deflate", zlib.compress(PAGE)),
    "raw deflate": compressed(b"deflate", zlib.compress(PAGE)[2:-4]),
    "brotli": compressed(b"br", brotli(PAGE)),
    "zstd": compressed(b"zstd", zstd(PAGE)),
    "unknown coding": compressed(b"UTF-8", PAGE),
    "Latin-1": page(media=UNDECLARED + b"; charset=ISO-8859-1", body=TEXT.encode("latin-1")),
    "GBK in quotes": page(media=UNDECLARED + b'; Charset="GBK"', body=TEXT.encode("gbk")),
    "byte order mark": page(body=TEXT.encode("utf-16")),
    "meta charset": page(media=UNDECLARED, body=b"<meta charset=gbk>" + TEXT.encode("gbk")),
    "meta http-equiv": page(
        media=UNDECLARED,
        body=b'<meta http-equiv="Content-Type" content="text/html; charset=macintosh">' + TEXT.encode("mac-roman"),
    ),
    "word after 3 MB": page(body=b"<!--" + b"x" * 3_000_000 + b"-->" + PAGE),
    "endless page": endless,
    "cookie": needs_cookie(b"seen=1; Path=/; HttpOnly; SameSite=Lax"),
    "cookie in UTF-8": needs_cookie("seen=1München".encode()),
    "cookie in Latin-1": needs_cookie("seen=1München".encode("latin-1")),
    "cookie with a bad date": needs_cookie(b"seen=1; Expires=soon"),
    "15 redirects": hops(15),
    "space in a location": lambda request: page() if b"/a%20%C3%A4" in request else redirect("/a ä".encode(), code=308),
    "case-sensitive device": lambda request: page() if b"\r\nHost: " in request else b"",
}
DOWN = {
    "no answer": b"",
    "another protocol": b"SSH-2.0-OpenSSH_9.2\r\n",
    "status 503": page(status=b"HTTP/1.1 503 Busy"),
    "another page": page(body=b"<p>Closed</p>"),
    "wrong charset": page(media=UNDECLARED + b"; charset=koi8-r", body=TEXT.encode("latin-1")),
    "header overrides meta": page(body=b"<meta charset=gbk>" + TEXT.encode("gbk")),
    "two lengths": page(b"Content-Length: 30", b"Content-Length: 31"),
    "NUL in a header": page(b"A: \0"),
    "huge header": page(b"Policy: " + b"x" * 300_000),
    "false gzip": compressed(b"gzip", PAGE),
    "expired cookie": needs_cookie(b"seen=1; Max-Age=0"),
    "cookie of another path": needs_cookie(b"seen=1; Path=/admin"),
    "cookie of another domain": needs_cookie(b"seen=1; Domain=other.example"),
    "30 redirects": hops(30),
}
UP_ONLY_FOR_HUB = {
    # The browser garbles the word, but nobody would write a condition for that.
    "UTF-8 declared as Latin-1": page(media=UNDECLARED + b"; charset=ISO-8859-1"),
}
UP_ONLY_FOR_BROWSER = {
    # A condition is about the source of a page, which the hub does not render.
    "character reference": page(body=b"<p>B&uuml;ro</p>"),
}


def serve(site):
    """Starts a server for a site, and returns its address."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            try:
                request = b""
                while (line := self.rfile.readline()).strip():
                    request += line
                if request and b"favicon" not in request:
                    answer = site(request) if callable(site) else site
                    self.wfile.writelines([answer] if isinstance(answer, bytes) else answer)
            except ConnectionError:
                pass

    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_address[1]}/"


def ask_hub(address):
    """Returns the reading of one check."""
    options = ["--probe", address, "--expect", f"body contains {WORD}", "--timeout", "1m", "--dry-run", "--json"]
    reply = subprocess.check_output([sys.argv[1], "monitor", "add", "site", *options])
    return json.loads(json.loads(reply)["reading"]["data"])


def is_up_in(browser, address):
    shows_word = f"document.body?.innerText.includes('{WORD}')"
    # Each site gets its own cookies, which all ports of a host would share.
    with browser.new_context() as context:
        tab = context.new_page()
        try:
            response = tab.goto(address, wait_until="commit")
            tab.wait_for_function(f"{shows_word} || document.readyState == 'complete'", polling=50)
            return response.ok and bool(tab.evaluate(shows_word))
        except Error:
            return False


def main():
    groups = [
        (UP, True, True),
        (DOWN, False, False),
        (UP_ONLY_FOR_HUB, True, False),
        (UP_ONLY_FOR_BROWSER, False, True),
    ]
    mismatches = []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=os.environ["CHROMIUM"])
        for sites, *expected in groups:
            for name, site in sites.items():
                address = serve(site)
                reading, is_shown = ask_hub(address), is_up_in(browser, address)
                print(f"{name}: up in the browser: {is_shown}, hub: {reading}", flush=True)
                if [reading["ok"], is_shown] != expected:
                    mismatches.append(name)
    assert not mismatches, mismatches


main()
