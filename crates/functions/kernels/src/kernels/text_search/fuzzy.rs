//! The functions of the extension `fuzzystrmatch`.

use cortex_shard_api::{Datum, SqlType};
use cortex_text_search::fuzzy::{self, Costs, double_metaphone, soundex};

use crate::kernels::{
    call::{Result, invalid_parameter},
    table::{Entry, scalar},
    values::{int, make_int, make_text, text},
};

/// PostgreSQL's limit for the arguments of `levenshtein` and `metaphone`.
const LENGTH_MAX: usize = 255;

pub(in crate::kernels) const FUNCTIONS: &[Entry] = &[
    scalar(&["levenshtein"], |_, args| make_int(distance(args)?, SqlType::Int4)).since(14),
    scalar(&["levenshtein_less_equal"], |_, args| {
        let (args, limit) = args.split_at(args.len() - 1);
        let (distance, limit) = (distance(args)?, int(&limit[0])?);
        let is_exact = limit < 0 || text(&args[0])?.is_empty() || text(&args[1])?.is_empty();
        make_int(if is_exact { distance } else { distance.min(limit + 1) }, SqlType::Int4)
    })
    .since(14),
    scalar(&["soundex", "text_soundex"], |_, args| Ok(make_text(soundex(text(&args[0])?))))
        .since(14),
    scalar(&["difference"], |_, args| {
        let (left, right) = (soundex(text(&args[0])?), soundex(text(&args[1])?));
        let equal = (0..4).filter(|at| left.as_bytes().get(*at) == right.as_bytes().get(*at));
        Ok(Datum::Int4(equal.count() as i32))
    })
    .since(14),
    scalar(&["metaphone"], |_, args| metaphone(text(&args[0])?, int(&args[1])?)).since(14),
    scalar(&["dmetaphone"], |_, args| Ok(make_text(&*double_metaphone(text(&args[0])?)[0])))
        .since(14),
    scalar(&["dmetaphone_alt"], |_, args| Ok(make_text(&*double_metaphone(text(&args[0])?)[1])))
        .since(14),
];

/// Takes two strings, and optionally the costs of an insertion, a deletion and a substitution.
fn distance(args: &[Datum]) -> Result<i64> {
    let words = [text(&args[0])?, text(&args[1])?];
    if !words.contains(&"") && words.iter().any(|it| it.chars().nth(LENGTH_MAX).is_some()) {
        return invalid_parameter(format!(
            "levenshtein argument exceeds maximum length of {LENGTH_MAX} characters"
        ));
    }
    let cost = |at: usize| args.get(at).map_or(Ok(1), int);
    let costs = Costs { insertion: cost(2)?, deletion: cost(3)?, substitution: cost(4)? };
    Ok(fuzzy::levenshtein(words[0], words[1], costs))
}

fn metaphone(word: &str, length_max: i64) -> Result<Datum> {
    let too_long = |what: &str| {
        invalid_parameter(format!("{what} exceeds the maximum length of {LENGTH_MAX} bytes"))
    };
    match usize::try_from(length_max).unwrap_or(0) {
        _ if word.is_empty() => Ok(make_text("")),
        _ if word.len() > LENGTH_MAX => too_long("argument"),
        0 => invalid_parameter("output cannot be empty string"),
        length_max if length_max > LENGTH_MAX => too_long("output"),
        length_max => Ok(make_text(fuzzy::metaphone(word, length_max))),
    }
}
