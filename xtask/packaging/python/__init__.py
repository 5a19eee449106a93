"""CortexDB, a database cluster that any Postgres client can use.

    import cortexdb

    with cortexdb.start() as db:
        connection = psycopg.connect(db.url)

Each server has a free port and a data directory of its own, which are gone with it. The program itself is the command
`cortexdb`.
"""

import atexit
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time

PROGRAM = os.path.join(os.path.dirname(os.path.abspath(__file__)), "bin", "cortexdb")

_READY = re.compile(r"^ready in .* on 127\.0\.0\.1:(\d+)$", re.MULTILINE)

# Cleans up after a Python that ends without running `atexit`, as on SIGTERM or SIGKILL. The
# kernel then closes the pipe. The dying server may still create files, so the removal repeats.
_WATCHDOG = """
import contextlib, os, shutil, signal, sys, time
sys.stdin.buffer.read()
with contextlib.suppress(ProcessLookupError):
    os.kill(int(sys.argv[1]), signal.SIGKILL)
for _ in range(10):
    shutil.rmtree(sys.argv[2], ignore_errors=True)
    time.sleep(0.1)
"""


class Server:
    """A server that runs until `stop`, or until Python ends."""

    def __init__(self, shards, timeout):
        self._directory = tempfile.mkdtemp(prefix="cortexdb-")
        self._log = os.path.join(self._directory, "log")
        # Settings of whoever runs the tests are not meant for it.
        variables = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("CORTEX_") and name not in ("PGPORT", "POSTGRES_PASSWORD")
        }
        command = [PROGRAM, "start", "--listen", "127.0.0.1:0", "--data-dir", "data", "--shards", str(shards)]
        with open(self._log, "wb") as log:
            # In its own session, the server does not receive a Ctrl-C that Python handles.
            self._process = subprocess.Popen(
                command,
                cwd=self._directory,
                env=variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._owner = os.getpid()
        self._watchdog = None
        atexit.register(self._stop_at_exit)
        try:
            self._watchdog = subprocess.Popen(
                [sys.executable, "-I", "-c", _WATCHDOG, str(self._process.pid), self._directory],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
            self.port = self._await_port(timeout)
        except BaseException:
            self.stop()
            raise
        self.url = f"postgresql://postgres@127.0.0.1:{self.port}/postgres"

    def _await_port(self, timeout):
        until = time.monotonic() + timeout
        while True:
            has_ended = self._process.poll() is not None
            log = self.log()
            ready = _READY.search(log)
            if ready:
                return int(ready.group(1))
            if has_ended:
                raise RuntimeError(f"cortexdb has ended: {log}")
            if time.monotonic() > until:
                raise TimeoutError(f"cortexdb did not start within {timeout} s: {log}")
            time.sleep(0.02)

    def log(self):
        """What the server has said."""
        with open(self._log, encoding="utf-8", errors="replace") as log:
            return log.read()

    def stop(self):
        """Ends the server and deletes its data."""
        atexit.unregister(self._stop_at_exit)
        self._process.kill()
        self._process.wait()
        shutil.rmtree(self._directory, ignore_errors=True)
        watchdog, self._watchdog = self._watchdog, None
        if watchdog:
            watchdog.kill()
            watchdog.communicate()

    def _stop_at_exit(self) -> None:
        # A forked child inherits the handler, but not the server.
        if os.getpid() == self._owner:
            self.stop()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()


def start(shards=1, timeout=60):
    """Starts a server that is thrown away; its connection string is `url`."""
    return Server(shards, timeout)


def main():
    """The command `cortexdb`."""
    os.execv(PROGRAM, [PROGRAM, *sys.argv[1:]])
