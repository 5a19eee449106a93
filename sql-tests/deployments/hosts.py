"""Hosts in network namespaces, which run the command lines of deployment files."""

import os
import re
import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = os.environ["CORTEX_TEST_BIN"]
PASSWORD = "secret"
TIMEOUT = 120


def run(*command, **variables):
    done = subprocess.run(
        command, env=os.environ | variables, text=True, capture_output=True, timeout=TIMEOUT
    )
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


def eventually(step):
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            return step()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def sql(host, text):
    return run("psql", "-XAtq", "-h", host, "-U", "postgres", "-c", text, PGPASSWORD=PASSWORD)


def http(url, *options):
    return run("curl", "-sS", "--fail-with-body", "--insecure", "--noproxy", "*", *options, url)


class Hosts:
    """A bridge with named hosts. Volumes are subdirectories of `directory`."""

    def __init__(self, directory):
        assert os.getpid() == 1, "start the tests with sql-tests/deployments/run"
        self.directory, self.names, self.processes = Path(directory), [], {}
        (self.volume("bin") / "cortexdb").symlink_to(PROGRAM)
        self.table = self.directory / "hosts"
        self.table.write_text("127.0.0.1 localhost\n")
        run("mount", "--bind", self.table, "/etc/hosts")
        run("mount", "-t", "tmpfs", "run", "/run")
        for command in ["link add lan up type bridge", "address add 192.0.2.254/24 dev lan"]:
            run("ip", *command.split())

    def close(self):
        for process in self.processes.values():
            process.kill()
            process.wait()
        for link in ["lan", *(f"host{n + 1}" for n in range(len(self.names)))]:
            run("ip", "link", "delete", link)
        run("umount", "--lazy", "/etc/hosts", "/run")

    def volume(self, name):
        (self.directory / name).mkdir(exist_ok=True)
        return self.directory / name

    def add(self, name):
        self.names.append(name)
        n = len(self.names)
        for command in [
            f"netns add {name}",
            f"link add host{n} up master lan type veth peer eth0 netns {name}",
            f"-n {name} address add 192.0.2.{n}/24 dev eth0",
            f"-n {name} link set eth0 up",
            f"-n {name} link set lo up",
        ]:
            run("ip", *command.split())
        with self.table.open("a") as table:
            table.write(f"192.0.2.{n} {name}\n")

    def start(self, name, command, variables, mounts):
        """Starts a host's process. `mounts` maps the paths in its arguments to volumes."""

        def local(text):
            return re.sub("|".join(mounts), lambda path: str(self.volume(mounts[path[0]])), text)

        if name not in self.names:
            self.add(name)
        variables = {key: local(value) for key, value in variables.items()}
        variables["PATH"] = f"{self.volume('bin')}:{ROOT}/docker:{os.environ['PATH']}"
        command = ["ip", "netns", "exec", name, *map(local, command)]
        self.processes[name] = subprocess.Popen(command, env=variables, cwd=self.directory)

    def wait(self, name):
        assert self.processes[name].wait(TIMEOUT) == 0, f"{name} failed"

    def stop(self, *names):
        for name in names:
            self.processes[name].terminate()
        for name in names:
            self.wait(name)
