//! Golden tests of the SQL that CortexQL statements are lowered to: `tests/cortexql/*.txt`.
//!
//! A case is a statement, `----`, and the resulting SQL or error. A preceding line `types int4,
//! text` gives the types that a client declares for `$1` and `$2`. `UPDATE_EXPECT=1 cargo test -p
//! cortex-planner` rewrites the expected output. Schema changes are not syntax trees, so their
//! expected SQL is not generated, and is compared by its effect.

use std::{fmt::Write, fs, path::Path};

use cortex_planner::{
    PlanError,
    bind::{ddl::DdlCommand, types::data_type},
    catalog::Namespace,
    cortexql::{Context, Lowered, lower},
};
use cortex_shard_api::{SqlType, vector::VectorMetric};
use cortex_sql_parser::{ddl_from_tokens, parse_type, tokenize};
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use crate::{
    cluster::{TableBuilder, Tables},
    statement::namespace,
};

/// The keyspaces `kv` and `sessions`, the collection `docs`, and a table that is neither.
fn tables() -> Tables {
    use SqlType::{Bytea, Int4, Jsonb, Text, Timestamptz, Vector};
    let keyspace = |oid, name| {
        let columns = [
            ("key", Text, true),
            ("value", Jsonb, false),
            ("raw", Bytea, false),
            ("expires_at", Timestamptz, false),
        ];
        TableBuilder::new(oid, name, &columns, &[0]).build()
    };
    let columns = [("id", Text, true), ("embedding", Vector, true), ("meta", Jsonb, false)];
    let docs = TableBuilder::new(32, "docs", &columns, &[0])
        .vector_index("docs_embedding", (1, 3), VectorMetric::Cosine, None)
        .build();
    let orders = TableBuilder::new(33, "orders", &[("id", Int4, true)], &[0]).build();
    let tables = [keyspace(30, "kv"), keyspace(31, "sessions"), docs, orders];
    tables.into_iter().map(|table| (table, Vec::new())).collect()
}

/// `types int4, text`
fn declared(line: &str) -> Vec<Option<SqlType>> {
    let types =
        line.split(", ").map(|name| data_type(&parse_type(name).expect(name)).expect(name).ty);
    types.map(Some).collect()
}

fn error(error: &PlanError) -> String {
    let place = error.position.map(|place| format!(" at {place}")).unwrap_or_default();
    let hint = error.hint.as_ref().map(|hint| format!("\nHINT:  {hint}")).unwrap_or_default();
    format!("ERROR:  {}{place}{hint}", error.message)
}

/// A schema change written in SQL, without the places of its text: those that are lowered have none.
fn schema_change(sql: &str) -> String {
    let tokens = tokenize(sql).expect(sql).into_iter().map(|token| token.token);
    let tokens = tokens.filter(|token| !matches!(token, Token::Whitespace(_)));
    let tokens = tokens.map(|token| TokenWithSpan::new(token, Span::empty())).collect();
    shown(&ddl_from_tokens("", tokens).expect(sql))
}

/// Prints a schema change without the object's word in messages, which differs between the
/// languages.
fn shown(command: &DdlCommand) -> String {
    let words = ["keyspace", "collection", "relation", "table"];
    words.iter().fold(format!("{command:?}"), |shown, word| {
        shown.replace(&format!("called: \"{word}\", "), "")
    })
}

fn lowered(case: &str, written: &str, namespace: &Namespace) -> String {
    let (types, source) = match case.strip_prefix("types ").and_then(|rest| rest.split_once('\n')) {
        Some((types, source)) => (declared(types), source),
        None => (Vec::new(), case),
    };
    let parsed = cortexql::parse(source).unwrap_or_else(|error| panic!("{}", error.render(source)));
    let context = Context { namespace, keyspace: "kv", parameters: &types, source };
    match lower(&parsed, &context) {
        Err(wrong) => error(&wrong),
        Ok(Lowered::Sql(statement)) => statement.to_string(),
        Ok(Lowered::Use(keyspace)) => format!("SET cortex.keyspace = '{keyspace}'"),
        Ok(Lowered::Ddl(commands)) => {
            let by_hand: Vec<String> = written.split(";\n").map(schema_change).collect();
            let commands = commands.iter().map(shown);
            assert_eq!(commands.collect::<Vec<_>>(), by_hand, "{source}");
            written.to_owned()
        }
    }
}

/// Runs the cases of one file and returns it as it should be.
fn replay(text: &str, namespace: &Namespace) -> String {
    let mut output = String::new();
    for block in text.trim_end().split("\n\n") {
        let (case, written) = block.split_once("\n----").unwrap_or((block, ""));
        if case.starts_with("# ") {
            writeln!(output, "{block}\n").expect("a string");
        } else {
            let sql = lowered(case, written.trim(), namespace);
            writeln!(output, "{case}\n----\n{sql}\n").expect("a string");
        }
    }
    format!("{}\n", output.trim_end())
}

#[test]
fn statements_become_the_sql_that_the_files_say() {
    let namespace = namespace(&tables());
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cortexql");
    let mut n_files = 0;
    for entry in fs::read_dir(folder).expect("the folder") {
        let path = entry.expect("a file").path();
        let text = fs::read_to_string(&path).expect("a text");
        let replayed = replay(&text, &namespace);
        expect_test::expect_file![&path].assert_eq(&replayed);
        n_files += 1;
    }
    assert!(n_files >= 4, "the golden files are missing");
}
