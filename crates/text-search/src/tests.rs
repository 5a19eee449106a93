//! Bounds on hostile input. `sql-tests/slt/pg_compat/text_search.slt` compares results with
//! PostgreSQL's.

use crate::{
    Error,
    config::CONFIGS,
    parser::tokens,
    query::{Query, Syntax},
    vector::Vector,
};

#[test]
fn deep_queries_are_rejected_without_exhausting_the_stack() {
    for text in ["(".repeat(100_000), "!".repeat(100_000) + "a", "a & ".repeat(100_000) + "a"] {
        assert!(matches!(Query::parse(&text), Err(Error::Limit(_))));
    }
    for syntax in [Syntax::Plain, Syntax::Phrase, Syntax::Web] {
        assert!(matches!(
            Query::of_search(&CONFIGS[0], syntax, &"a ".repeat(5_000)),
            Err(Error::Limit(_))
        ));
    }
}

#[test]
fn the_deepest_query_is_printed_and_matched() -> crate::Result<()> {
    for text in ["a <0> ".repeat(999) + "a", "a <0> (".repeat(999) + "a" + &")".repeat(999)] {
        let query = Query::parse(&text)?;
        assert_eq!(Query::parse(&query.to_string())?, query);
        assert!(query.matches(&Vector::parse("a:1")?));
    }
    Ok(())
}

#[test]
fn tokens_cover_the_text() {
    let text = "a-b c.de/f <i x='>'>é-1 ../g -1.2.3 a@b.cd &#x1; <!-- --> <script>x";
    let whole: String = tokens(text).filter(|it| !it.kind.has_parts()).map(|it| it.text).collect();
    assert_eq!(whole, text);
}
