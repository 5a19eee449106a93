//! `parse(print(tree)) == tree`, for hostile strings and names and for all SQL of the `.slt` files.

use std::{
    fs,
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use cortex_sql_parser::{
    Ast, ddl::DdlCommand, in_quotes, marks, parse_expr, parse_query, parse_statements,
    parse_stored_query, print_expr, print_query, print_statement, quote_literal,
};
use proptest::prelude::*;
use sqlparser::ast::{DollarQuotedString, Expr, Ident, Statement, Value, visit_expressions};

/// Statements with a name at `@` and a string at `#`, in every position that the grammar has.
const TEMPLATES: [&str; 9] = [
    "WITH @ (@) AS (SELECT #) SELECT @.@ AS @, @.*, @.@.@[1], (@).@, @ COLLATE @.@ FROM @.@ AS @ (@)",
    "SELECT @(@ => #, VARIADIC @) OVER @, @.@(@.*) OVER (@ ORDER BY #) WINDOW @ AS (PARTITION BY @)",
    "SELECT #::@, CAST(# AS @.@[]), @ #, 1::@(#), date #, EXTRACT(@ FROM #), TRIM(BOTH # FROM #)",
    "SELECT @ LIKE # ESCAPE #, # IN (#, #), # = ANY(#), CASE # WHEN # THEN # END, ARRAY[#], - -#",
    "SELECT FROM @ JOIN @ USING (@) AS @, @(#) AS (@ @), ROWS FROM (@(#), @()) @ FOR UPDATE OF @",
    "INSERT INTO @ AS @ (@) VALUES (#) ON CONFLICT (@) DO UPDATE SET @[1] = #, (@, @) = (#, #)",
    "INSERT INTO @ TABLE @ ON CONFLICT ON CONSTRAINT @ DO NOTHING RETURNING # AS @",
    "UPDATE @ @ SET @ = # FROM @ WHERE @ = #",
    "DELETE FROM @ USING @ WHERE @ RETURNING @.*",
];

fn hostile() -> impl Strategy<Value = String> {
    let pieces =
        ["'", "''", "\"", "\\", "$", "$$", "$a$", "--", "/*", "\n", "\r", ";", "é", "a", " "];
    let piece = prop::sample::select(pieces.to_vec());
    prop::collection::vec(piece, 1..8).prop_map(|pieces| pieces.concat())
}

fn statement(sql: &str) -> Statement {
    let parsed = parse_statements(sql).unwrap_or_else(|error| panic!("{error}: {sql}"));
    match &parsed[..] {
        [only] if let Ast::Sql(statement) = &*only.ast => Statement::clone(statement),
        _ => panic!("not one query or write: {sql}"),
    }
}

fn assert_round_trip(tree: &Statement, source: &str) {
    let printed = print_statement(tree);
    assert!(statement(&printed) == *tree, "{source}\nwas printed as\n{printed}");
}

proptest! {
    #[test]
    fn printer_keeps_hostile_strings_and_names(name in hostile(), text in hostile()) {
        for literal in [quote_literal(&text), format!("'{}'", text.replace('\'', "''"))] {
            for template in TEMPLATES.iter().filter(|it| literal.starts_with('\'') || !it.contains("::@(")) {
                let filled = template.chars().map(|c| match c {
                    '@' => in_quotes(&name),
                    '#' => literal.clone(),
                    other => other.to_string(),
                });
                let sql: String = filled.collect();
                assert_round_trip(&statement(&sql), &sql);
            }
        }
    }

    #[test]
    fn printer_keeps_every_kind_of_constant(text in hostile()) {
        let kinds = [
            Value::SingleQuotedString,
            Value::EscapedStringLiteral,
            Value::UnicodeStringLiteral,
            Value::SingleQuotedByteStringLiteral,
            Value::HexStringLiteral,
        ];
        let constants = kinds.map(|kind| Expr::value(kind(text.clone())));
        for tree in constants.into_iter().chain([Expr::Identifier(Ident::with_quote('"', &text))]) {
            prop_assert_eq!(parse_expr(&print_expr(&tree))?, tree);
        }
        for tag in [None, Some("a".to_owned())] {
            let tree = Expr::value(Value::DollarQuotedString(DollarQuotedString { value: text.clone(), tag }));
            let Expr::Value(read) = parse_expr(&print_expr(&tree))? else { panic!("not a constant") };
            prop_assert_eq!(read.value.into_string(), Some(text.clone()));
        }
    }
}

fn slt_files(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("the directory exists") {
        let path = entry.expect("the entry is readable").path();
        if path.is_dir() {
            slt_files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "slt") {
            found.push(path);
        }
    }
}

/// Returns the SQL of the records in a file.
fn records(text: &str) -> Vec<String> {
    let mut lines = text.lines();
    let mut records = Vec::new();
    while lines.any(|line| line.starts_with("statement ") || line.starts_with("query ")) {
        let sql = lines.by_ref().take_while(|line| !line.is_empty() && *line != "----");
        records.push(sql.collect::<Vec<_>>().join("\n"));
    }
    records
}

/// Returns the query or write that a statement is or holds.
fn tree(ast: &Ast) -> Option<Statement> {
    match ast {
        Ast::Sql(statement) => Some(Statement::clone(statement)),
        Ast::Explain { statement, .. } => tree(statement),
        Ast::Prepare { statement, .. } | Ast::DeclareCursor { query: statement, .. } => {
            tree(&statement.ast)
        }
        Ast::Ddl(command) => match &**command {
            DdlCommand::CreateView(view) => Some(Statement::Query(view.query.clone())),
            DdlCommand::CreateTable(table) => {
                // AS EXECUTE names a prepared statement, so there is no query to print.
                let query =
                    table.as_query.as_ref().filter(|it| marks::executed(&it.query).is_none());
                query.map(|it| Statement::Query(it.query.clone()))
            }
            _ => None,
        },
        _ => None,
    }
}

#[test]
fn printer_keeps_every_statement_of_the_slt_files() {
    let mut files = Vec::new();
    slt_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../sql-tests/slt"), &mut files);
    let mut compared = 0;
    for file in files {
        for sql in records(&fs::read_to_string(&file).expect("the file is readable")) {
            // Some records test syntax errors, and some are CortexQL.
            let statements = parse_statements(&sql).unwrap_or_default();
            for tree in statements.iter().filter_map(|parsed| tree(&parsed.ast)) {
                assert_round_trip(&tree, &format!("{}: {sql}", file.display()));
                compared += 1;
            }
        }
    }
    assert!(compared > 3_000, "only {compared} statements were compared");
}

#[test]
fn stored_view_of_an_earlier_release_keeps_its_meaning() {
    for (stored, meaning) in [
        ("SELECT * FROM a JOIN b", "SELECT * FROM a JOIN b ON true"),
        ("SELECT (SELECT 1 FROM a JOIN b)", "SELECT (SELECT 1 FROM a JOIN b ON true)"),
        ("SELECT TRY_CAST(a AS INT), X'10' FROM t", "SELECT CAST(a AS INT), X'10' FROM t"),
        ("SELECT 'a\\' AS x, E'b\\'c' AS y", "SELECT 'a\\' AS x, E'b''c' AS y"),
    ] {
        assert_eq!(print_query(&parse_stored_query(stored).expect(stored)), meaning);
    }
}

#[test]
fn long_chain_of_terms_is_shallow_and_keeps_its_order() {
    let terms: Vec<String> = (0..5_000).map(|n| format!("a = {n} AND b")).collect();
    let sql = format!("SELECT {}", terms.join(" OR "));
    let query = parse_query(&sql).expect("the query parses");
    assert_eq!(print_query(&query.clone()), sql);
    let mut nodes = 0;
    let _: ControlFlow<()> = visit_expressions(&query, |_| {
        nodes += 1;
        ControlFlow::Continue(())
    });
    assert_eq!(nodes, 5_000 * 6 - 1);
}

#[test]
fn error_in_nested_special_calls_is_found_in_linear_time() {
    for name in ["floor", "substring", "trim", "position", "overlay"] {
        let sql = format!("{}1 +{}", format!("{name}(").repeat(100), ")".repeat(100));
        assert!(parse_expr(&sql).is_err());
    }
}

#[test]
fn five_thousand_case_branches_are_within_the_limits() {
    let branches = " WHEN (t.id = 1) THEN 'a'".repeat(5_000);
    let sql = format!("UPDATE t SET a = (CASE{branches} END)::text, b = CASE{branches} END");
    assert_round_trip(&statement(&sql), "a bulk update");
}
