//! Case folding of identifiers.

use sqlparser::ast::Ident;

/// Returns the name that an identifier stands for: in lower case unless it is quoted.
pub fn fold_ident(ident: &Ident) -> String {
    match ident.quote_style {
        Some(_) => ident.value.clone(),
        None => ident.value.to_lowercase(),
    }
}
