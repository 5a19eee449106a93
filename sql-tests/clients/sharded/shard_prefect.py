"""Prefect: is sharded by flow run while runs are recorded, does its usual work, and migrates again."""

import subprocess
import sys
import tempfile

from service import START_TIMEOUT_SECONDS
from sharding import expect_spread, shard_under_load
from use_prefect import start, work


def migrate(*arguments):
    command = [sys.executable, "-m", "prefect", "server", "database", *arguments, "--yes"]
    subprocess.run(command, check=True, timeout=START_TIMEOUT_SECONDS)


def main(home):
    with start(home) as api:
        flow = api("POST", "/flows/", {"name": "load"})["id"]
        runs = []

        def record(n):
            run = api("POST", "/flow_runs/", {"flow_id": flow, "state": {"type": "PENDING"}})["id"]
            task = {"flow_run_id": run, "task_key": "task", "dynamic_key": str(n)}
            api("POST", "/task_runs/", {**task, "state": {"type": "PENDING"}})
            api("POST", f"/flow_runs/{run}/set_state", {"state": {"type": "RUNNING"}})
            runs.append(run)

        for n in range(shard_under_load("flow_run", record), 40):
            record(n)
        expect_spread(["flow_run", "flow_run_state", "task_run"])
        assert api("POST", "/task_runs/count", {}) == len(runs)
        for run in runs:
            api("DELETE", f"/flow_runs/{run}")
        work(api)

    migrate("downgrade", "--revision=-3")
    migrate("upgrade")
    with start(home) as api:
        assert "broken-run" in [it["name"] for it in api("POST", "/flow_runs/filter", {})]


with tempfile.TemporaryDirectory() as folder:
    main(folder)
print("sharded Prefect ok")
