//! Label selectors as kubectl writes them: `zone=a,disk!=hdd`, `zone in (a,b)`, `gpu`, `!gpu`.
//!
//! Text that could mean two things is refused, with the spelling of each meaning.

use super::{Constraint, LabelOperator};
use crate::ids::Name;
use crate::units::shortened;

const FORMS: &str = "write `zone=a`, `zone!=a`, `zone in (a,b)`, `zone notin (a,b)`, `gpu` or `!gpu`";
/// Characters that suggest a list, a pattern or another operator. A value has them only inside quotes.
const RESERVED: &str = "=!~()[]{}<>|&;*,\"'“”‘’";

/// Reads a selector: conditions that must all hold, separated by commas.
pub fn parse(text: &str) -> Result<Vec<Constraint>, String> {
    let mut constraints: Vec<Constraint> = Vec::new();
    let mut terms = split(text).into_iter();
    let mut follows_value = false;
    while let Some(term) = terms.next() {
        if follows_value && Name::new(term).is_ok() {
            return Err(format!(
                "`{term}` could be a second value or a label that must exist; write `KEY in (a,{term})` or `exists {term}`"
            ));
        }
        let (key, op, values) = condition(term, &mut terms)?;
        let label = Name::new(key).map_err(|error| format!("`{}`: {error}; {FORMS}", shortened(term)))?;
        follows_value = matches!(op, LabelOperator::Equal | LabelOperator::NotEqual);
        constraints.push(Constraint::Label { label, op, values });
    }
    Ok(constraints)
}

/// Reads one condition. A list without parentheses takes the `later` terms as its values.
fn condition<'a>(
    term: &'a str,
    later: &mut impl Iterator<Item = &'a str>,
) -> Result<(&'a str, LabelOperator, Vec<String>), String> {
    if let Some(key) = term.strip_prefix('!') {
        return Ok((bare_key(key.trim())?, LabelOperator::NotExists, Vec::new()));
    }
    let (key, rest) = first_word(term);
    let comparisons =
        [("==", LabelOperator::Equal), ("=", LabelOperator::Equal), ("!=", LabelOperator::NotEqual)];
    if let Some((text, op)) =
        comparisons.into_iter().find_map(|(sign, op)| Some((rest.strip_prefix(sign)?, op)))
    {
        return Ok((key, op, vec![value(text)?]));
    }
    let (word, list) = first_word(rest);
    let (op, list) = match (key, word.to_ascii_lowercase().as_str(), first_word(list)) {
        (_, "", _) if rest.is_empty() => return Ok((bare_key(key)?, LabelOperator::Exists, Vec::new())),
        ("exists", ..) if list.is_empty() => return Ok((word, LabelOperator::Exists, Vec::new())),
        ("not_exists", ..) if list.is_empty() => return Ok((word, LabelOperator::NotExists, Vec::new())),
        (_, "in", _) => (LabelOperator::In, list),
        (_, "notin" | "not_in", _) => (LabelOperator::NotIn, list),
        (_, "not", ("in", list)) => (LabelOperator::NotIn, list),
        _ => return Err(format!("`{}` is not a condition; {FORMS}", shortened(term))),
    };
    let items = match list.strip_prefix('(').and_then(|list| list.strip_suffix(')')) {
        Some(inside) => split(inside),
        None => std::iter::once(list).chain(later).collect(),
    };
    if items.contains(&"") {
        return Err(format!("the list of `{}` has an empty value; write `{0} in (a,b)`", shortened(key)));
    }
    Ok((key, op, items.into_iter().map(value).collect::<Result<_, _>>()?))
}

/// A key may have a colon, but `zone:a` on its own more likely means `zone=a`.
fn bare_key(key: &str) -> Result<&str, String> {
    if !key.contains(':') {
        return Ok(key);
    }
    Err(format!(
        "`{0}` could be a key and its value, or one key; write `KEY=VALUE`, `KEY!=VALUE`, `exists {0}` or `not_exists {0}`",
        shortened(key)
    ))
}

fn first_word(text: &str) -> (&str, &str) {
    let end = text.find(|character: char| character.is_whitespace() || "=!(".contains(character));
    let (word, rest) = text.split_at(end.unwrap_or(text.len()));
    (word, rest.trim_start())
}

fn value(text: &str) -> Result<String, String> {
    let text = text.trim();
    if let Some(inside) = unquoted(text) {
        return Ok(inside.to_owned());
    }
    if text.contains(|character: char| character.is_whitespace() || RESERVED.contains(character)) {
        return Err(format!(
            "`{}` is not one value; write a list as `zone in (a,b)`, put commas between conditions, and put quotes \
             around a value that has spaces or signs",
            shortened(text)
        ));
    }
    Ok(text.to_owned())
}

/// The text inside one pair of quotes, if `text` is exactly that.
pub fn unquoted(text: &str) -> Option<&str> {
    let inside =
        |quote| text.strip_prefix(quote)?.strip_suffix(quote).filter(|inside| !inside.contains(quote));
    ['"', '\''].into_iter().find_map(inside)
}

/// Splits at the commas outside parentheses and quotes, and trims the parts.
fn split(text: &str) -> Vec<&str> {
    let (mut quote, mut is_in_list) = (None, false);
    let is_separator = |character: char| {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (None, '"' | '\'') => quote = Some(character),
            (None, '(' | ')') => is_in_list = character == '(',
            (None, ',') => return !is_in_list,
            _ => {}
        }
        false
    };
    text.split(is_separator).map(str::trim).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> String {
        let show = |constraint| match constraint {
            Constraint::Label { label, op, values } => format!("{label} {op:?} {}", values.join("+")),
            other => panic!("{other:?}"),
        };
        parse(text).unwrap().into_iter().map(show).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn selectors_are_read_as_kubectl_reads_them() {
        for (texts, expected) in [
            (&["zone=a", "zone==a", " zone = a ", "zone='a'"][..], "zone Equal a"),
            (&["zone!=a", "zone != \"a\""], "zone NotEqual a"),
            (&["zone in (a,b)", "zone in(a, b)", "zone IN a,b", "zone in ('a','b')"], "zone In a+b"),
            (&["zone notin (a,b)", "zone not_in a, b", "zone not in (a,b)"], "zone NotIn a+b"),
            (&["gpu", "exists gpu"], "gpu Exists "),
            (&["!gpu", "not_exists gpu"], "gpu NotExists "),
            (&["zone=a,disk=ssd"], "zone Equal a; disk Equal ssd"),
            (&["zone in (a,b), gpu,!spot"], "zone In a+b; gpu Exists ; spot NotExists "),
            (&["kubernetes.io/os='Red Hat, 9'"], "kubernetes.io/os Equal Red Hat, 9"),
            (&["exists aws:zone"], "aws:zone Exists "),
            (&["aws:zone=a"], "aws:zone Equal a"),
            (&["role="], "role Equal "),
        ] {
            for text in texts {
                assert_eq!(read(text), expected, "{text}");
            }
        }
    }

    #[test]
    fn text_that_could_be_misread_is_refused_with_the_cause() {
        for (texts, cause) in [
            (
                &["zone not_in a b", "zone in (a b)", "zone=a disk=ssd", "zone in a,disk=ssd"][..],
                "not one value",
            ),
            (
                &[
                    "zone=a|b",
                    "zone=~a",
                    "zone===a",
                    "zone=(a,b)",
                    "zone in [a,b]",
                    "zone in (a,b",
                    "zone=a*",
                ],
                "not one value",
            ),
            (&["zone=a,b", "zone!=a,b"], "second value"),
            (&["zone:a", "!zone:a", "gpu,zone:a"], "a key and its value"),
            (&["zone in", "zone in ()", "zone in (a,,b)"], "empty value"),
            (&["zone like a", "a b=c", "zone: a"], "not a condition"),
            (&["", "=a", "zone=a,", "cores>4", "cores>=4", "!zone=a"], "a name"),
        ] {
            for text in texts {
                let problem = parse(text).expect_err(text);
                assert!(problem.contains(cause), "{text}: {problem}");
            }
        }
    }
}
