//! Prints COPY.

use super::Printer;
use crate::{CopyDirection, CopyFormat, CopyOptions, CopySource, CopyStatement};

impl Printer {
    pub(super) fn copy(&mut self, copy: &CopyStatement) -> &mut Self {
        let CopyStatement { source, direction, options, filter } = copy;
        self.text("COPY ");
        match source {
            CopySource::Table { name, columns } => self.dotted(name).labels_clause(" ", columns),
            CopySource::Query(query) => self.text("(").ast(query).text(")"),
        };
        self.text(match direction {
            CopyDirection::FromStdin => " FROM STDIN (",
            CopyDirection::ToStdout => " TO STDOUT (",
        });
        self.copy_options(options).text(")").clause(" WHERE ", filter.as_ref())
    }

    fn copy_options(&mut self, options: &CopyOptions) -> &mut Self {
        let CopyOptions {
            format,
            delimiter,
            null,
            header,
            header_match,
            quote,
            escape,
            force_quote,
            force_not_null,
            force_null,
            encoding,
        } = options;
        self.text(match format {
            CopyFormat::Text => "FORMAT text",
            CopyFormat::Csv => "FORMAT csv",
            CopyFormat::Binary => "FORMAT binary",
        });
        self.text_if(*header, ", HEADER").text_if(*header_match, " MATCH");
        for (keyword, text) in [
            (", DELIMITER ", delimiter),
            (", NULL ", null),
            (", QUOTE ", quote),
            (", ESCAPE ", escape),
        ] {
            self.optional(keyword, text, |it, text| it.string(text));
        }
        for (keyword, columns) in [
            (", FORCE_QUOTE ", force_quote),
            (", FORCE_NOT_NULL ", force_not_null),
            (", FORCE_NULL ", force_null),
        ] {
            self.optional(keyword, columns, |it, columns| {
                it.text_if(columns.is_empty(), "*").labels_clause("", columns)
            });
        }
        self.optional(", ENCODING ", encoding, |it, encoding| it.string(encoding.name()))
    }
}
