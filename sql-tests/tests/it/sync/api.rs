//! The HTTP API of sync, as a client that is written from openapi.json uses it.

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{Cluster, NOTES};
use crate::http::{JSON, curl};

fn post(cluster: &Cluster, route: &str, mut body: Value) -> Result<(u16, Value)> {
    let common =
        json!({"device": {"secret": "0123456789abcdef", "name": "curl"}, "publications": ["p"]});
    for (name, value) in common.as_object().context("an object")? {
        body.as_object_mut().context("an object")?.entry(name).or_insert(value.clone());
    }
    let url = format!("http://{}/v1/sync/{route}", cluster.address);
    let response = curl(&url, &JSON, Some(body.to_string().as_bytes()))?;
    Ok((response.status, response.json()?))
}

/// Fails if the schema lacks a member of the value, or the value a required member.
fn check_described(spec: &Value, schema: &Value, value: &Value) {
    if let Some(path) = schema["$ref"].as_str() {
        return check_described(spec, spec.pointer(&path[1..]).unwrap_or(&Value::Null), value);
    }
    assert!(schema.is_object(), "no schema describes {value}");
    let mut required = schema["required"].as_array().into_iter().flatten();
    assert!(required.all(|it| value.get(it.as_str().unwrap_or_default()).is_some()), "{value}");
    value
        .as_array()
        .into_iter()
        .flatten()
        .for_each(|it| check_described(spec, &schema["items"], it));
    for (name, member) in value.as_object().into_iter().flatten() {
        check_described(
            spec,
            schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]),
            member,
        );
    }
}

#[test]
fn client_with_a_wrong_clock_syncs_as_described() -> Result<()> {
    let mut cluster = Cluster::start(NOTES)?;
    let spec = curl(&format!("http://{}/v1/openapi.json", cluster.address), &[], None)?.json()?;
    let exchange = |cluster: &Cluster, route: &str, body: Value| {
        let (status, response) = post(cluster, route, body)?;
        let described =
            &spec["paths"][format!("/v1/sync/{route}")]["post"]["responses"][status.to_string()];
        check_described(&spec, &described["content"]["application/json"]["schema"], &response);
        anyhow::Ok(response)
    };
    let schema = exchange(&cluster, "pull", json!({"wants": {"changes": {}}}))?["schema"].take();
    let (table, version) = (&schema["tables"][0], &schema["version"]);
    let pull = |cluster: &Cluster, wants| {
        exchange(cluster, "pull", json!({"schema": version, "wants": wants}))
    };
    let cursor = pull(&cluster, json!({"changes": {}}))?["changes"]["cursor"].take();
    let copy = pull(&cluster, json!({"copy": {"table": table["id"], "after": ["5"]}}))?;
    assert_eq!(copy["copy"]["rows"], json!([["6", "old", "0"]]));
    cluster.run("UPDATE notes SET body = 'cluster' WHERE id <= 2")?;

    // The clock is a year ahead. Only the first edit is younger than the cluster's.
    let now = 1_000_000
        * (cluster.run("SELECT extract(epoch FROM now())::bigint")?.parse::<i64>()? + 31_000_000);
    let edit = |id: i64, age: i64| {
        json!({"id": id, "transaction": id, "edited_micros": now - age, "layout": 0, "key": [id.to_string()],
            "old": {"2": "old"}, "new": {"2": "device"}})
    };
    let layout = json!({"cluster": schema["cluster"], "table": table["id"], "schema": "public", "name": "notes",
        "columns": table["columns"], "key": table["key"]});
    let push =
        |edits| json!({"sent_micros": now, "stream": 1, "layouts": [layout], "edits": edits});
    let response = exchange(&cluster, "push", push(json!([edit(1, 0), edit(2, 3_600_000_000)])))?;
    assert_eq!(
        [&response["conflicts"][0]["kind"], &response["conflicts"][1]["kind"]],
        ["overwrote", "lost"]
    );
    let changes = pull(&cluster, json!({"changes": {"cursor": cursor, "waits": true}}))?;
    assert_eq!(changes["changes"]["tables"][0]["rows"].as_array().map(Vec::len), Some(2));
    assert_eq!(cluster.run("SELECT id, body FROM notes WHERE id <= 2")?, "1|device;2|cluster");
    let found = pull(&cluster, json!({"rows": {"table": table["id"], "keys": [["9"]]}}))?;
    assert_eq!(found["rows"]["found"]["deleted"], json!([["9"]]));
    let compared =
        pull(&cluster, json!({"compare": {"table": table["id"], "sketch": "A".repeat(64)}}))?;
    assert_eq!(compared["undecided"]["n_rows"], 6);

    for (route, body) in [
        ("push", push(json!([]))),
        ("push", push(json!([edit(4, 0), edit(3, 0)]))),
        ("push", json!({"edits": 1})),
        ("pull", json!({"wants": {"changes": {}}, "device": {"secret": "short", "name": ""}})),
        ("pull", json!({"schema": version, "wants": {"copy": {"table": 1}}})),
        (
            "pull",
            json!({"schema": version, "wants": {"rows": {"table": table["id"], "keys": [[]]}}}),
        ),
        (
            "pull",
            json!({"schema": version, "wants": {"compare": {"table": table["id"], "sketch": "?"}}}),
        ),
    ] {
        assert_eq!(exchange(&cluster, route, body.clone())?["error"]["code"], "22023", "{body}");
    }
    Ok(())
}
