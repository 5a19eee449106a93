"""Prefect: migrates, runs flows, schedules a deployment, and filters runs and events.

Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if all results match PostgreSQL's.
"""

import os
import subprocess
import sys
import tempfile

from service import START_TIMEOUT_SECONDS, free_port, serve, wait_for

URI = "postgresql+asyncpg://{PGUSER}@{PGHOST}:{PGPORT}/{PGDATABASE}".format(**os.environ)


def run_flows():
    # Prefect reads its settings on import.
    from prefect import flow, get_run_logger, tags, task
    from prefect.runtime import task_run

    @task(retries=1)
    def square(n):
        assert n != 2 or task_run.run_count > 1, "the first attempt fails"
        return n * n

    @flow(flow_run_name="sum-of-squares")
    def total():
        get_run_logger().info("adding squares")
        return sum(square.map([1, 2, 3]).result())

    @flow(flow_run_name="broken-run")
    def broken():
        raise ValueError("expected failure")

    with tags("daily", "math"):
        assert total() == 14
    assert broken(return_state=True).is_failed()


def filter_runs(api):
    for condition, expected in [
        ({"name": {"like_": "OF-SQU"}}, ["sum-of-squares"]),
        ({"tags": {"all_": ["daily", "math"]}}, ["sum-of-squares"]),
        ({"tags": {"any_": ["weekly"]}}, []),
        ({"tags": {"is_null_": True}}, ["broken-run"]),
        ({"state": {"type": {"any_": ["FAILED"]}}}, ["broken-run"]),
    ]:
        found = [it["name"] for it in api("POST", "/flow_runs/filter", {"flow_runs": condition})]
        assert found == expected, (condition, found)
    completed = {"task_runs": {"state": {"type": {"any_": ["COMPLETED"]}}}}
    wait_for("the task runs", lambda: api("POST", "/task_runs/count", completed) == 3)
    tasks = api("POST", "/task_runs/filter", completed)
    assert sorted(it["run_count"] for it in tasks) == [1, 1, 2], tasks
    run = tasks[0]["flow_run_id"]
    assert len(api("GET", f"/flow_runs/{run}/graph-v2")["nodes"]) == 3
    assert len(api("POST", "/logs/filter", {"logs": {"text": {"query": "adding"}}})) == 1

    period = {"history_start": "2020-01-01T00:00:00Z", "history_end": "2100-01-01T00:00:00Z"}
    history = api("POST", "/flow_runs/history", {**period, "history_interval_seconds": 10**8})
    states = sorted((it["state_type"], it["count_runs"]) for part in history for it in part["states"])
    assert states == [("COMPLETED", 1), ("FAILED", 1)], states

    related = {"id": [f"prefect.flow-run.{run}"]}
    events = {"filter": {"event": {"name": ["prefect.task-run.Completed"]}, "related": related}}
    wait_for("the events", lambda: api("POST", "/events/filter", events)["total"] == 3)
    assert sum(it["count"] for it in api("POST", "/events/count-by/day", events)) == 3
    api("DELETE", f"/flow_runs/{run}")
    assert api("POST", "/task_runs/count", {}) == 0


def schedule(api):
    api("POST", "/work_pools/", {"name": "pool", "type": "process"})
    deployment = {
        "name": "hourly",
        "flow_id": api("GET", "/flows/name/total")["id"],
        "work_pool_name": "pool",
        "work_queue_name": "default",
        "schedules": [{"schedule": {"interval": 3600}}],
    }
    created = api("POST", "/deployments/", deployment)
    # Workers poll this endpoint.
    poll = "/work_pools/pool/get_scheduled_flow_runs"
    runs = wait_for("the scheduler", lambda: api("POST", poll, {}))
    assert {it["flow_run"]["deployment_id"] for it in runs} == {created["id"]}
    queue = f"/work_queues/{runs[0]['work_queue_id']}"
    api("PATCH", queue, {"concurrency_limit": 2})
    assert len(runs) > 2 and len(api("POST", poll, {})) == 2
    assert len(api("POST", f"{queue}/get_runs", {})) == 2
    api("DELETE", f"/deployments/{created['id']}")
    assert api("POST", poll, {}) == []


def start(home):
    port = free_port()
    url = f"http://127.0.0.1:{port}/api"
    os.environ.update(
        DO_NOT_TRACK="1",
        PREFECT_HOME=home,
        PREFECT_API_URL=url,
        PREFECT_SERVER_ANALYTICS_ENABLED="false",
        PREFECT_SERVER_DATABASE_CONNECTION_URL=URI,
        PREFECT_SERVER_DATABASE_TIMEOUT="120",
        PREFECT_SERVER_SERVICES_SCHEDULER_LOOP_SECONDS="5",
    )
    server = ["prefect", "server", "start", "--no-ui", "--host=127.0.0.1", f"--port={port}"]
    return serve(server, url, error_pattern=r"asyncpg\.exceptions|sqlalchemy\.exc")


def work(api):
    # A separate process sends its remaining logs and events when it exits.
    subprocess.run([sys.executable, __file__, "flows"], check=True, timeout=START_TIMEOUT_SECONDS)
    filter_runs(api)
    schedule(api)


if sys.argv[1:] == ["flows"]:
    run_flows()
elif __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, start(directory) as server_api:
        work(server_api)
    print("Prefect ok")
