"""MLflow: migrates its tracking store, logs and searches runs, and registers models.

Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if all results match PostgreSQL's.
"""

import os
import tempfile

import psycopg2

URI = "postgresql+psycopg2://{PGUSER}@{PGHOST}:{PGPORT}/{PGDATABASE}".format(**os.environ)


def tracking(client, artifacts):
    experiment = client.create_experiment("prices", artifacts, tags={"team": "shop"})
    found = client.search_experiments(filter_string="tags.team = 'shop' AND name LIKE 'pri%'")
    assert [it.experiment_id for it in found] == [experiment], found

    runs = []
    for n, model in enumerate(["tree", "tree", "linear"], start=1):
        run = client.create_run(experiment, run_name=f"run{n}", tags={"model": model}).info.run_id
        client.log_param(run, "depth", n)
        for step in range(3):
            client.log_metric(run, "loss", n * 10 - step, step=step)
        client.set_terminated(run)
        runs.append(run)
    client.log_metric(runs[0], "score", float("nan"))

    data = client.get_run(runs[1]).data
    assert (data.params, data.metrics) == ({"depth": "2"}, {"loss": 18}), data
    history = sorted((it.step, it.value) for it in client.get_metric_history(runs[0], "loss"))
    assert history == [(0, 10), (1, 9), (2, 8)], history

    def names(*arguments, **options):
        return [it.info.run_name for it in client.search_runs([experiment], *arguments, **options)]

    assert names("metrics.loss < 20", order_by=["metrics.loss DESC"]) == ["run2", "run1"]
    assert names("tags.model = 'tree' AND params.depth != '1'") == ["run2"]
    assert names(order_by=["params.depth DESC"], max_results=2) == ["run3", "run2"]
    client.delete_run(runs[2])
    assert names("tags.model ILIKE 'LIN%'") == []
    client.restore_run(runs[2])
    assert names("tags.model ILIKE 'LIN%'") == ["run3"]
    return runs


def registry(client, runs, artifacts):
    client.create_registered_model("price", tags={"team": "shop"})
    for run in runs:
        client.create_model_version("price", f"{artifacts}/{run}", run, tags={"run": run})
    client.set_registered_model_alias("price", "best", "2")
    # Renaming cascades to the versions, tags and aliases.
    client.rename_registered_model("price", "cost")
    assert client.get_model_version_by_alias("cost", "best").run_id == runs[1]
    client.delete_model_version("cost", "3")
    versions = client.search_model_versions("name = 'cost'", order_by=["version_number DESC"])
    assert [int(it.version) for it in versions] == [2, 1], versions
    [model] = client.search_registered_models("tags.team = 'shop'")
    assert (model.name, [int(it.version) for it in model.latest_versions]) == ("cost", [2]), model
    client.delete_registered_model("cost")
    assert client.search_registered_models() == []


def secret_trigger(store):
    """Checks the trigger that a migration creates to make the name of a secret immutable."""
    secret = store.create_gateway_secret("token", {"api_key": "first value"}).secret_id
    store.update_gateway_secret(secret, {"api_key": "second value"}, updated_by="ann")
    try:
        with psycopg2.connect("") as connection, connection.cursor() as cursor:
            cursor.execute("UPDATE secrets SET secret_name = 'other'")
        raise AssertionError("the trigger did not reject the new name")
    except psycopg2.errors.RaiseException as error:
        assert "secret_name are immutable" in str(error), error
    info = store.get_secret_info(secret)
    assert (info.secret_name, info.last_updated_by) == ("token", "ann"), info


def main(artifacts):
    # MLflow reads this variable during the import.
    os.environ["MLFLOW_DISABLE_TELEMETRY"] = "true"
    from mlflow import MlflowClient
    from mlflow.store.tracking.sqlalchemy_store import SqlAlchemyStore

    # The store runs the migrations on an empty database.
    store = SqlAlchemyStore(URI, artifacts)
    client = MlflowClient(URI, URI)
    registry(client, tracking(client, artifacts), artifacts)
    secret_trigger(store)
    print("MLflow ok")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(folder)
