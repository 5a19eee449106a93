"""Runs an application's HTTP server for the duration of a test."""

import contextlib
import re
import socket
import subprocess
import sys
import tempfile
import time

import httpx

# Migrations on a debug build of CortexDB are slow.
START_TIMEOUT_SECONDS = 600
TIMEOUT_SECONDS = 120


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def wait_for(description, condition, timeout=TIMEOUT_SECONDS):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.5)
    return result


@contextlib.contextmanager
def serve(arguments, url, error_pattern):
    """Runs a Python module, and yields a function that sends it a JSON request.

    Fails if the log matches `error_pattern`, because background jobs only log their errors.
    """

    def is_ready():
        assert process.poll() is None, "the server exited"
        with contextlib.suppress(httpx.TransportError):
            return client.get("/health").is_success

    def request(method, path, body=None, **options):
        response = client.request(method, path, json=body, **options)
        assert response.is_success, (method, path, response.status_code, response.text)
        return response.json() if response.content else None

    client = httpx.Client(base_url=url, timeout=TIMEOUT_SECONDS, trust_env=False)
    with client, tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen([sys.executable, "-um", *arguments], stdout=log, stderr=log)
        try:
            wait_for("the server", is_ready, START_TIMEOUT_SECONDS)
            yield request
        finally:
            process.kill()
            process.wait()
            log.seek(0)
            logged = log.read()
            print(logged, file=sys.stderr)
    errors = {line for line in logged.splitlines() if re.search(error_pattern, line)}
    assert not errors, errors
