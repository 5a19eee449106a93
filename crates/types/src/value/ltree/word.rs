//! A label with modifiers, as both kinds of queries have it: `sport*@`.

use std::fmt;

use super::Input;
use crate::{error::ValueError, value::text::fold_case};

#[derive(Debug)]
pub(super) struct Word<'a> {
    label: &'a str,
    /// `%`: each part between underscores must match a part of the label.
    by_parts: bool,
    /// `@`
    ignores_case: bool,
    /// `*`
    is_prefix: bool,
}

impl<'a> Word<'a> {
    pub fn parse(input: &mut Input<'a>) -> Result<Word<'a>, ValueError> {
        let label = input.label()?;
        let modifiers = input.take_while(|it| matches!(it, '%' | '@' | '*'));
        let [by_parts, ignores_case, is_prefix] = ['%', '@', '*'].map(|it| modifiers.contains(it));
        Ok(Word { label, by_parts, ignores_case, is_prefix })
    }

    /// Returns the only label that matches, unless the word has modifiers.
    pub fn exact(&self) -> Option<&'a str> {
        (!(self.by_parts || self.ignores_case || self.is_prefix)).then_some(self.label)
    }

    pub fn matches(&self, label: &str) -> bool {
        cortex_limits::poll();
        let begins = |wanted: &str, found: &str| {
            found.strip_prefix(wanted).is_some_and(|rest| self.is_prefix || rest.is_empty())
        };
        let fits = |wanted: &str, found: &str| match self.ignores_case {
            true => begins(&fold_case(wanted), &fold_case(found)),
            false => begins(wanted, found),
        };
        if !self.by_parts {
            return fits(self.label, label);
        }
        let mut parts = self.label.split('_').filter(|it| !it.is_empty());
        parts.all(|wanted| label.split('_').any(|found| fits(wanted, found)))
    }
}

impl fmt::Display for Word<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let modifiers = [(self.by_parts, "%"), (self.ignores_case, "@"), (self.is_prefix, "*")];
        f.write_str(self.label)?;
        modifiers.into_iter().filter(|it| it.0).try_for_each(|it| f.write_str(it.1))
    }
}
