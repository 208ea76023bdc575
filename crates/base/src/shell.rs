//! The words and variables of a POSIX shell.

/// Whether a shell can set and read a variable with this name.
pub fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| !first.is_ascii_digit())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// The word as a shell must get it. In `NAME=VALUE` only the value gets quotes, so that the word still sets a
/// variable before a program.
pub fn quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_./=:,@%+".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }

    let value_start = match word.split_once('=') {
        Some((name, _)) if is_name(name) => name.len() + 1,
        _ => 0,
    };
    let (name, value) = word.split_at(value_start);
    format!("{name}'{}'", value.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_shell_would_change_gets_quotes() {
        let words = ["--lr=0.1", "", "a b", "it's", "A=b c", "$a=b", "~"];
        let expected = ["--lr=0.1", "''", "'a b'", r"'it'\''s'", "A='b c'", "'$a=b'", "'~'"];
        assert_eq!(words.map(quoted), expected);
    }

    #[test]
    fn a_name_has_letters_digits_and_underscores_and_no_digit_first() {
        assert_eq!(["_a1", "1a", "a.b", "ä", ""].map(is_name), [true, false, false, false, false]);
    }
}
