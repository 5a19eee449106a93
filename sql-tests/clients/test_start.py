"""Tests that the server of `cortexdb.start()` lives exactly as long as its Python process."""

import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import unittest

OWNER = """
import cortexdb, os, signal, sys
cortexdb.PROGRAM = os.environ["CORTEX_TEST_BIN"]
signal.signal(signal.SIGINT, lambda *_: None)
db = cortexdb.start()
if os.fork() == 0:
    sys.exit()
os.wait()
if os.fork() == 0:
    # This worker outlives its parent, until the test closes the pipe.
    db.stop()
    sys.stdin.read()
    os._exit(0)
print(db.port, flush=True)
sys.stdin.read()
"""


def is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


class Start(unittest.TestCase):
    def test_server_survives_ctrl_c_and_ends_with_python(self) -> None:
        for ending in (signal.SIGTERM, signal.SIGKILL, None):
            with self.subTest(ending), tempfile.TemporaryDirectory() as directory:
                with subprocess.Popen(
                    [sys.executable, "-c", OWNER],
                    env={**os.environ, "TMPDIR": directory, "PYTHONPATH": sys.path[0]},
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    start_new_session=True,
                ) as owner:
                    port = int(owner.stdout.readline())
                    os.killpg(owner.pid, signal.SIGINT)
                    time.sleep(0.3)
                    self.assertTrue(is_listening(port) and os.listdir(directory))
                    if ending:
                        owner.send_signal(ending)
                    else:
                        owner.stdin.close()
                    deadline = time.monotonic() + 30
                    while os.listdir(directory) or is_listening(port):
                        self.assertLess(time.monotonic(), deadline, "the server or its data remains")
                        time.sleep(0.05)


if __name__ == "__main__":
    unittest.main()
