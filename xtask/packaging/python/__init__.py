"""CortexDB, a database cluster that any Postgres client can use.

    import cortexdb

    with cortexdb.start() as db:
        connection = psycopg.connect(db.url)

Each server has a free port and a data directory of its own, which are gone with it. The program itself is the command
`cortexdb`.

`start(data_dir=...)` keeps the data. `connect` and `connect_async` return the clients of `cortexdb.client`.
"""

import atexit
import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import weakref
from typing import TYPE_CHECKING

_CLIENT_NAMES = (
    "AsyncClient",
    "AsyncCollection",
    "AsyncKeyspace",
    "AsyncTransaction",
    "Client",
    "Collection",
    "ConnectionFailure",
    "Entry",
    "Error",
    "Field",
    "Filter",
    "Hit",
    "HybridHit",
    "Keyspace",
    "PartialCommit",
    "Point",
    "Transaction",
    "TransactionConflict",
    "UnknownCommit",
    "connect",
    "connect_async",
)

if TYPE_CHECKING:
    from .client import *
else:

    def __getattr__(name):
        # The client is imported on first use, because the rest of the package needs no psycopg.
        if name not in _CLIENT_NAMES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        needs = f'cortexdb.{name} needs Python 3.10 and psycopg: pip install "psycopg[binary]>=3.2"'
        if sys.version_info < (3, 10):
            raise ImportError(needs)
        try:
            from . import client
        except ImportError as error:
            raise ImportError(needs) from error
        return getattr(client, name)


PROGRAM = os.path.join(os.path.dirname(os.path.abspath(__file__)), "bin", "cortexdb")

_READY = re.compile(r"^ready in .* on 127\.0\.0\.1:(\d+)$", re.MULTILINE)

# Longer than the 20 s that the server gives running statements at shutdown.
_SHUTDOWN_SECONDS = 30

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

_servers = weakref.WeakSet()


def _close_watchdog_pipes():
    """Runs in a forked child, whose copy of a pipe would keep the server alive after its owner."""
    for server in _servers:
        if server._watchdog:
            server._watchdog.stdin.close()


os.register_at_fork(after_in_child=_close_watchdog_pipes)


class Server:
    """A server that runs until `stop`, or until Python ends."""

    port: int
    url: str

    def __init__(self, shards, timeout, data_dir=None):
        if data_dir is not None and not os.fspath(data_dir):
            raise ValueError("data_dir must not be empty")
        self._is_persistent = data_dir is not None
        # Only the temporary directory is ever deleted. With `data_dir`, it holds just the log.
        data = os.path.abspath(data_dir) if self._is_persistent else "data"
        self._directory = tempfile.mkdtemp(prefix="cortexdb-")
        self._log = os.path.join(self._directory, "log")
        # Settings of whoever runs the tests are not meant for it.
        variables = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("CORTEX_") and name not in ("PGPORT", "POSTGRES_PASSWORD")
        }
        command = [PROGRAM, "start", "--listen", "127.0.0.1:0", "--data-dir", data]
        if shards is not None:
            command += ["--shards", str(shards)]
        elif not (self._is_persistent and os.path.exists(os.path.join(data, "cortexdb.format"))):
            # The server rejects a number that differs from that of an existing directory.
            command += ["--shards", "1"]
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
        self._final_log = None
        _servers.add(self)
        atexit.register(self.stop)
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
        """Returns the server's log, also after `stop`."""
        if self._final_log is not None:
            return self._final_log
        with open(self._log, encoding="utf-8", errors="replace") as log:
            return log.read()

    def stop(self) -> None:
        """Ends the server and deletes its data, unless it was started with `data_dir`."""
        # A forked child inherits this object and the exit handler, but not the server.
        if os.getpid() != self._owner:
            return
        atexit.unregister(self.stop)
        if self._is_persistent:
            # A kill loses no commit either, but the next start would have to replay the log.
            self._process.send_signal(signal.SIGINT)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(_SHUTDOWN_SECONDS)
        self._process.kill()
        self._process.wait()
        with contextlib.suppress(OSError):
            self._final_log = self.log()
        shutil.rmtree(self._directory, ignore_errors=True)
        watchdog, self._watchdog = self._watchdog, None
        if watchdog:
            watchdog.kill()
            watchdog.communicate()

    def __enter__(self) -> "Server":
        return self

    def __exit__(self, *_):
        self.stop()


def start(
    shards: "int | None" = None, timeout: float = 60, *, data_dir: "str | os.PathLike[str] | None" = None
) -> Server:
    """Starts a server; its connection string is `url`.

    Without `data_dir`, the data is thrown away. `shards` defaults to 1, or to the number in an existing directory.
    """
    return Server(shards, timeout, data_dir)


def main():
    """The command `cortexdb`."""
    os.execv(PROGRAM, [PROGRAM, *sys.argv[1:]])
