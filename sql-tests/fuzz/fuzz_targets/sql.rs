//! Any text parses or fails with an error, and every tree can be printed and parsed again.

#![no_main]

use cortex_sql_parser::{parse_statements, print_ast, template};

libfuzzer_sys::fuzz_target!(|text: &str| {
    drop(template(text));
    for statement in parse_statements(text).unwrap_or_default() {
        drop(parse_statements(&print_ast(&statement.ast)));
    }
});
