//! Any text parses or fails with an error, and the canonical text parses to the same tree.

#![no_main]

use cortexql::{parse, parse_all};

libfuzzer_sys::fuzz_target!(|text: &str| {
    match parse_all(text) {
        Ok(statements) => {
            for parsed in statements {
                let canonical = parsed.statement.to_string();
                let again =
                    parse(&canonical).unwrap_or_else(|it| panic!("{}", it.render(&canonical)));
                assert_eq!(again.statement, parsed.statement, "{canonical}");
            }
        }
        Err(error) => assert!(!error.render(text).is_empty()),
    }
});
