//! `parse(print(tree)) == tree`, for hostile strings and names and for all SQL of the `.slt` files.

use std::{
    fs,
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use cortex_sql_parser::{
    Ast, in_quotes, parse, parse_expr, parse_query, parse_stored_query, print_ast, print_expr,
    print_query, quote_literal, walk,
};
use cortexql::Preference;
use proptest::prelude::*;
use sqlparser::ast::{DollarQuotedString, Expr, Ident, Value};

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

/// Every form of DDL and utility statement, one in each line, with `@` and `#` as in `TEMPLATES`.
const COMMANDS: &str = include_str!("commands.txt");

fn hostile() -> impl Strategy<Value = String> {
    let pieces =
        ["'", "''", "\"", "\\", "$", "$$", "$a$", "--", "/*", "\n", "\r", ";", "é", "a", " ", "."];
    let piece = prop::sample::select(pieces.to_vec());
    prop::collection::vec(piece, 1..8).prop_map(|pieces| pieces.concat())
}

/// Replaces each `@` by the name and each `#` by the constant.
fn filled(template: &str, name: &str, literal: &str) -> String {
    let parts = template.chars().map(|c| match c {
        '@' => in_quotes(name),
        '#' => literal.to_owned(),
        other => other.to_string(),
    });
    parts.collect()
}

fn statement(sql: &str) -> Result<Ast, String> {
    match &parse(sql, Preference::Auto).map_err(|error| error.to_string())?[..] {
        [only] => Ok(Ast::clone(&only.ast)),
        _ => Err("not one statement".to_owned()),
    }
}

/// Returns a description of the failure if the printed tree does not parse to the same tree.
fn round_trip(tree: &Ast) -> Result<(), String> {
    let printed = print_ast(tree);
    match statement(&printed) {
        Ok(read) if read == *tree => Ok(()),
        Ok(_) => Err(format!("another tree: {printed}")),
        Err(error) => Err(format!("{error}: {printed}")),
    }
}

#[track_caller]
fn assert_round_trip(sql: &str) {
    if let Err(failure) = statement(sql).and_then(|tree| round_trip(&tree)) {
        panic!("{sql}\n{failure}");
    }
}

proptest! {
    #[test]
    fn printer_keeps_hostile_strings_and_names(name in hostile(), text in hostile()) {
        for literal in [quote_literal(&text), format!("'{}'", text.replace('\'', "''"))] {
            for template in TEMPLATES.iter().filter(|it| literal.starts_with('\'') || !it.contains("::@(")) {
                assert_round_trip(&filled(template, &name, &literal));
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

proptest! {
    // Each case parses more than a hundred statements twice.
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn printer_keeps_hostile_strings_and_names_of_commands(name in hostile(), text in hostile()) {
        for template in COMMANDS.lines() {
            assert_round_trip(&filled(template, &name, &quote_literal(&text)));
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

#[test]
fn printer_keeps_every_statement_of_the_slt_files() {
    let mut files = Vec::new();
    slt_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../sql-tests/slt"), &mut files);
    let (mut compared, mut failures) = (0, Vec::new());
    for file in files {
        for sql in records(&fs::read_to_string(&file).expect("the file is readable")) {
            // Some records test syntax errors.
            for parsed in parse(&sql, Preference::Auto).unwrap_or_default() {
                let failure = round_trip(&parsed.ast).err();
                failures.extend(failure.map(|it| format!("{}: {sql}\n{it}", file.display())));
                compared += 1;
            }
        }
    }
    assert!(failures.is_empty(), "{} of {compared}:\n{}", failures.len(), failures.join("\n"));
    assert!(compared > 8_000, "only {compared} statements were compared");
}

#[test]
fn printer_keeps_names_that_are_keywords_of_commands() {
    for name in ["all", "if", "concurrently", "exclude", "like", "none", "serial", "savepoint"] {
        COMMANDS.lines().for_each(|template| assert_round_trip(&filled(template, name, "'all'")));
    }
}

#[test]
fn trees_that_differ_in_a_name_or_a_constant_are_not_equal() {
    for template in COMMANDS.lines() {
        let tree = |name, literal| statement(&filled(template, name, literal)).expect(template);
        assert_eq!(tree("a", "'a'") == tree("b", "'a'"), !template.contains('@'), "{template}");
        assert_eq!(tree("a", "'a'") == tree("a", "'b'"), !template.contains('#'), "{template}");
    }
}

#[test]
fn stored_view_of_an_earlier_release_keeps_its_meaning() {
    for (stored, meaning) in [
        ("SELECT * FROM a JOIN b", "SELECT * FROM a JOIN b ON true"),
        ("SELECT (SELECT 1 FROM a JOIN b)", "SELECT (SELECT 1 FROM a JOIN b ON true)"),
        ("SELECT CAST(CAST(a AS INT ARRAY) AS s.array)", "SELECT CAST(CAST(a AS INT) AS s.array)"),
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
    let _: ControlFlow<()> = walk::expressions(&query, |_| {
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
    assert_round_trip(&sql);
}
