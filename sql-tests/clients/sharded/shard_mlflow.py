"""MLflow: is sharded by run while it logs, does its usual work, and migrates again."""

import os
import tempfile

import use_mlflow
from sharding import expect_spread, shard_under_load

os.environ["MLFLOW_DISABLE_TELEMETRY"] = "true"


def main(artifacts):
    from alembic import command
    from mlflow import MlflowClient
    from mlflow.store.db.utils import _get_alembic_config
    from mlflow.store.tracking.sqlalchemy_store import SqlAlchemyStore

    store = SqlAlchemyStore(use_mlflow.URI, artifacts)
    client = MlflowClient(use_mlflow.URI, use_mlflow.URI)
    experiment = client.create_experiment("load", artifacts)

    def log_run(n):
        run = client.create_run(experiment, tags={"n": n}).info.run_id
        client.log_param(run, "n", n)
        for step in range(2):
            client.log_metric(run, "loss", step, step=step)

    n_runs = shard_under_load("runs", log_run)
    for n in range(n_runs, 40):
        log_run(n)
    expect_spread(["runs", "metrics", "latest_metrics", "params", "tags"])
    use_mlflow.registry(client, use_mlflow.tracking(client, artifacts), artifacts)
    use_mlflow.secret_trigger(store)

    migrations = _get_alembic_config(use_mlflow.URI)
    command.downgrade(migrations, "-3")
    command.upgrade(migrations, "head")
    runs = client.search_runs([experiment], "metrics.loss = 1")
    assert sorted(int(it.data.params["n"]) for it in runs) == list(range(max(n_runs, 40)))


with tempfile.TemporaryDirectory() as folder:
    main(folder)
print("sharded MLflow ok")
