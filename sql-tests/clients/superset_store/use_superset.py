"""Superset: migrates its metadata store, then creates a dataset and a chart through its REST API.

Reads PGHOST, PGPORT, PGUSER and PGDATABASE. Exits with 0 if all results match PostgreSQL's.
"""

import json
import os
import pathlib
import secrets
import subprocess
import sys
import tempfile

import psycopg2

URI = "postgresql+psycopg2://{PGUSER}@{PGHOST}:{PGPORT}/{PGDATABASE}".format(**os.environ)
PASSWORD = secrets.token_hex()
CONFIG = f"""
SQLALCHEMY_DATABASE_URI = {URI!r}
SECRET_KEY = {secrets.token_hex()!r}
WTF_CSRF_ENABLED = False
"""


def superset(*arguments):
    main = "from superset.cli.main import superset; superset()"
    subprocess.run([sys.executable, "-c", main, *arguments], check=True)


def install():
    superset("db", "upgrade")
    admin = ["--username=admin", "--firstname=Ann", "--lastname=Lee", "--email=ann@example.com"]
    superset("fab", "create-admin", *admin, f"--password={PASSWORD}")
    superset("init")
    with psycopg2.connect("") as connection, connection.cursor() as cursor:
        # A migration converts a column with this function, which has an EXCEPTION clause.
        cursor.execute("SELECT safe_to_jsonb('[1]'), safe_to_jsonb('not JSON')")
        assert cursor.fetchone() == ([1], None)
        cursor.execute("CREATE TABLE sales (id int PRIMARY KEY, city text, amount int)")
        cursor.execute("INSERT INTO sales VALUES (1, 'Oslo', 5), (2, 'Rome', 7), (3, 'Oslo', 4)")


def use():
    # Superset reads SUPERSET_HOME during the import.
    from superset.app import create_app

    client = create_app().test_client()
    headers = {}

    def api(method, path, **body):
        response = client.open(f"/api/v1/{path}", method=method, json=body or None, headers=headers)
        assert response.status_code in (200, 201), (path, response.status, response.text)
        return response.json

    login = api("POST", "security/login", username="admin", password=PASSWORD, provider="db")
    headers["Authorization"] = f"Bearer {login['access_token']}"
    roles = {it["name"] for it in api("GET", "security/roles/search/")["result"]}
    assert roles >= {"Admin", "Alpha", "Gamma", "sql_lab"}, roles

    database = api("POST", "database/", database_name="shop", sqlalchemy_uri=URI)["id"]
    dataset = api("POST", "dataset/", database=database, schema="public", table_name="sales")["id"]
    columns = api("GET", f"dataset/{dataset}")["result"]["columns"]
    assert sorted(it["column_name"] for it in columns) == ["amount", "city", "id"], columns

    total = {"expressionType": "SQL", "sqlExpression": "sum(amount)", "label": "total"}
    query = {"columns": ["city"], "metrics": [total], "orderby": [[total, False]]}
    context = {"datasource": {"id": dataset, "type": "table"}, "queries": [query]}
    dashboard = api("POST", "dashboard/", dashboard_title="Sales")["id"]
    chart = api(
        "POST",
        "chart/",
        slice_name="By city",
        viz_type="table",
        params="{}",
        datasource_id=dataset,
        datasource_type="table",
        dashboards=[dashboard],
        query_context=json.dumps(context),
    )["id"]
    data = api("GET", f"chart/{chart}/data/")["result"][0]["data"]
    assert data == [{"city": "Oslo", "total": 9}, {"city": "Rome", "total": 7}], data
    charts = api("GET", "chart/?q=(filters:!((col:slice_name,opr:ct,value:CITY)))")["result"]
    assert [it["dashboards"][0]["dashboard_title"] for it in charts] == ["Sales"], charts

    for kind, key in [("chart", chart), ("dashboard", dashboard), ("dataset", dataset)]:
        assert api("GET", f"{kind}/")["count"] == 1, kind
        api("DELETE", f"{kind}/{key}")
        assert api("GET", f"{kind}/")["count"] == 0, kind
    api("DELETE", f"database/{database}")


with tempfile.TemporaryDirectory() as home:
    config = pathlib.Path(home, "superset_config.py")
    config.write_text(CONFIG)
    os.environ |= {"SUPERSET_HOME": home, "SUPERSET_CONFIG_PATH": str(config)}
    install()
    use()
print("Superset ok")
