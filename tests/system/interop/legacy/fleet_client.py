#!/usr/bin/env python3
"""A client for the legacy fleet protocol, written from its specification alone.

The client requests an id, reports that it is ready and waits for the start signal. It then writes files in
chunks for the configured run time, while sending heartbeats and its CPU and memory usage. The files are
deleted on exit.

    python3 fleet_client.py --at 127.0.0.1:1234 --runtime 15 --chunk-size 10 --file-size 50

Exit codes: 0 success, 1 run aborted, 2 connection failed, 64 invalid arguments.
"""

import argparse
import os
import resource
import socket
import sys
import tempfile
import threading
import time

MB = 1_000_000


class RunAborted(Exception):
    """The coordinator disconnected or sent an unexpected line."""


class LineConnection:
    """A line-oriented connection that logs its traffic."""

    def __init__(self, sock):
        self.sock, self.buffer, self.lock = sock, b"", threading.Lock()

    def send_line(self, line):
        with self.lock:
            self.sock.sendall(line.encode() + b"\n")
        print(f"> {line}", flush=True)

    def read_line(self):
        while b"\n" not in self.buffer:
            chunk = self.sock.recv(4096)
            if not chunk:
                raise RunAborted("the coordinator closed the connection")
            self.buffer += chunk
        line, _, self.buffer = self.buffer.partition(b"\n")
        print(f"< {line.decode()}", flush=True)
        return line.decode()


def resource_usage():
    """Returns the CPU time in seconds, and the resident memory as a percentage of physical memory."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    page = os.sysconf("SC_PAGE_SIZE")
    with open("/proc/self/statm") as statm:
        resident = int(statm.read().split()[1]) * page
    return usage.ru_utime + usage.ru_stime, 100 * resident / (os.sysconf("SC_PHYS_PAGES") * page)


class Reporter(threading.Thread):
    """Sends periodic heartbeats and statistics, independently of the writer."""

    def __init__(self, connection, heartbeat_every, stats_every):
        super().__init__(daemon=True)
        self.connection, self.heartbeat_every, self.stats_every = connection, heartbeat_every, stats_every
        self.stopped, self.failure = threading.Event(), None

    def run(self):
        start = time.monotonic()
        next_beat, next_stats = start + self.heartbeat_every, start + self.stats_every
        last_cpu, last_at = resource_usage()[0], start
        try:
            while not self.stopped.wait(max(0, min(next_beat, next_stats) - time.monotonic())):
                now = time.monotonic()
                if now >= next_beat:
                    self.connection.send_line("hb")
                    next_beat += self.heartbeat_every
                if now >= next_stats:
                    cpu, memory = resource_usage()
                    percent = 100 * (cpu - last_cpu) / max(now - last_at, 1e-6)
                    self.connection.send_line(f"send_stats:{percent:.1f}:{memory:.2f}")
                    last_cpu, last_at = cpu, now
                    next_stats += self.stats_every
        except OSError as error:
            self.failure = error


def write_files(directory, connection, reporter, args):
    """Writes files until the run time elapses. Returns the number of completed files."""
    chunk = os.urandom(MB) * args.chunk_size
    deadline, completed = time.monotonic() + args.runtime, 0
    while time.monotonic() < deadline:
        path = os.path.join(directory, f"file-{completed}")
        with open(path, "wb") as file:
            written = 0
            while written + args.chunk_size <= args.file_size and time.monotonic() < deadline:
                if reporter.failure:
                    raise RunAborted(f"lost connection to the coordinator: {reporter.failure}")
                file.write(chunk)
                file.flush()
                os.fsync(file.fileno())
                written += args.chunk_size
                time.sleep(args.pause)
        os.unlink(path)
        if written + args.chunk_size > args.file_size:
            completed += 1
            connection.send_line("file_roll")
    return completed


def run(connection, args):
    connection.send_line("get_cid")
    response = connection.read_line()  # blocks while five other clients are connected
    if not response.startswith("set_cid:") or int(response[8:]) < 100:
        raise RunAborted(f"unexpected response to get_cid: {response!r}")
    connection.send_line("ready")
    if (response := connection.read_line()) != "run_tests":
        raise RunAborted(f"unexpected response to ready: {response!r}")
    connection.send_line(f"file_stats:{args.chunk_size}:{args.file_size}")
    connection.send_line("start")
    reporter = Reporter(connection, args.heartbeat_every, args.stats_every)
    reporter.start()
    with tempfile.TemporaryDirectory(prefix="fleet-", dir=args.dir) as directory:
        completed = write_files(directory, connection, reporter, args)
    reporter.stopped.set()
    reporter.join()
    connection.send_line("done")
    if extra := connection.sock.recv(1):
        raise RunAborted(f"expected EOF after done, got {extra!r}")
    print(f"done: {completed} files", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--at", default="127.0.0.1:1234", help="the coordinator's address")
    parser.add_argument("--runtime", type=float, default=15, help="seconds")
    parser.add_argument("--chunk-size", type=int, default=10, help="MB")
    parser.add_argument("--file-size", type=int, default=50, help="MB")
    parser.add_argument("--dir", help="parent of the temporary directory for the files")
    parser.add_argument("--heartbeat-every", type=float, default=5, help="seconds between heartbeats")
    parser.add_argument("--stats-every", type=float, default=10, help="seconds between stats")
    parser.add_argument("--pause", type=float, default=0, help="seconds between chunks")
    args = parser.parse_args()
    if args.chunk_size < 1 or args.chunk_size > args.file_size or args.runtime <= 0:
        print("error: --chunk-size must be from 1 to --file-size, and --runtime must be positive", file=sys.stderr)
        return 64
    host, _, port = args.at.rpartition(":")
    try:
        sock = socket.create_connection((host.strip("[]"), int(port)), timeout=60)
    except OSError as error:
        print(f"error: {args.at}: {error}", file=sys.stderr)
        return 2
    sock.settimeout(None)
    try:
        with sock:
            run(LineConnection(sock), args)
    except (OSError, RunAborted, ValueError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
