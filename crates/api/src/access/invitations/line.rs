//! An invitation as one line: `sk-invite-1/KIND/ADDRESSES/FINGERPRINT/SECRET/CHECKSUM`.
//!
//! The checksum tells a damaged line from one that the cluster refuses. No error repeats the text.

use super::InvitationKind;
use crate::access::tokens::Secret;

const PREFIX: &str = "sk-invite-1/";
const CHECKSUM_DIGITS: usize = 8;
/// Many times the line of nine servers with the longest names.
const BYTES_MAX: usize = 16 << 10;

/// Why a text is no usable invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    #[error("the invitation is empty")]
    Empty,
    #[error("this is no invitation, or its start is cut off; one begins with `{PREFIX}`")]
    Foreign,
    #[error("the invitation is cut off; copy the whole line")]
    CutOff,
    #[error("the invitation has been altered: its checksum does not match; copy it again, and nothing else")]
    Altered,
    #[error("this invitation is for a {}; {} takes it", .0.as_str(), command_of(*.0))]
    OtherKind(InvitationKind),
}

fn command_of(kind: InvitationKind) -> &'static str {
    match kind {
        InvitationKind::Server => "`slotkeeper server`",
        InvitationKind::Worker => "`slotkeeper agent`",
        InvitationKind::User => "`slotkeeper login`",
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvitationLine {
    pub kind: InvitationKind,
    pub servers: Vec<String>,
    /// The SHA-256 of the CA's certificate.
    pub fingerprint: [u8; 32],
    pub secret: Secret,
}

fn checksum(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..CHECKSUM_DIGITS].to_owned()
}

impl InvitationLine {
    pub fn new_secret() -> Secret {
        hex::encode(rand::random::<[u8; 16]>()).parse().expect("32 digits are a valid secret")
    }

    /// Whether a text is an invitation of any kind, and nothing else.
    pub fn is_one(text: &str) -> bool {
        let text = text.trim_start_matches('\u{feff}').trim();
        text.starts_with(PREFIX) && !text.contains(char::is_whitespace)
    }

    /// The line, with its secret.
    pub fn expose(&self) -> String {
        let fields = [
            self.kind.as_str(),
            &self.servers.join(","),
            &hex::encode(self.fingerprint),
            self.secret.expose(),
        ];
        let text = format!("{PREFIX}{}", fields.join("/"));
        format!("{text}/{}", checksum(&text))
    }

    /// Ignores what mail and chat programs add: white space, quotes, and text after the checksum.
    pub fn parse(text: &str, wanted: InvitationKind) -> Result<Self, LineError> {
        let is_added =
            |character: char| character.is_whitespace() || matches!(character, '\u{feff}' | '\u{200b}' | '>');
        let text: String = text.chars().filter(|character| !is_added(*character)).take(BYTES_MAX).collect();
        let text = text.trim_matches(['"', '\'', '`', '\u{201c}', '\u{201d}']);
        let end = text.match_indices('/').nth(4).map(|(slash, _)| slash + 1 + CHECKSUM_DIGITS);
        let text = end.and_then(|end| text.get(..end)).unwrap_or(text);
        let fields: Vec<&str> = text.split('/').collect();
        let is_whole = fields.len() >= 6 && fields.last().is_some_and(|last| last.len() >= CHECKSUM_DIGITS);
        match text.strip_prefix(PREFIX) {
            _ if text.is_empty() => Err(LineError::Empty),
            None if PREFIX.starts_with(text) => Err(LineError::CutOff),
            None if is_whole && fields[0].len() + 1 >= PREFIX.len() => Err(LineError::Altered),
            None => Err(LineError::Foreign),
            Some(_) if fields.len() <= 6 && !is_whole => Err(LineError::CutOff),
            Some(_) => match Self::of_fields(&fields).filter(|line| line.expose() == text) {
                None => Err(LineError::Altered),
                Some(line) if line.kind != wanted => Err(LineError::OtherKind(line.kind)),
                Some(line) => Ok(line),
            },
        }
    }

    fn of_fields(fields: &[&str]) -> Option<Self> {
        let [_, kind, servers, fingerprint, secret, _] = fields else { return None };
        let kinds = [InvitationKind::Server, InvitationKind::Worker, InvitationKind::User];
        Some(Self {
            kind: kinds.into_iter().find(|known| known.as_str() == *kind)?,
            servers: servers.split(',').map(str::to_owned).collect(),
            fingerprint: hex::decode(fingerprint).ok()?.try_into().ok()?,
            secret: secret.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line() -> InvitationLine {
        let servers = vec!["10.0.0.1:7400".to_owned(), "[::1]:7400".to_owned()];
        InvitationLine {
            kind: InvitationKind::User,
            servers,
            fingerprint: [7; 32],
            secret: "ab".repeat(16).parse().unwrap(),
        }
    }

    fn parse(text: &str) -> Result<InvitationLine, LineError> {
        InvitationLine::parse(text, InvitationKind::User)
    }

    #[test]
    fn a_line_survives_wrapping_and_quoting() {
        let text = line().expose();
        let (start, end) = text.split_at(72);
        assert_eq!(parse(&format!("\u{feff} \"{start}\r\n  {end}\"\n")), Ok(line()));
        assert_eq!(parse(&format!("> {start}\n> {end}.\ninvitation 12 works once")), Ok(line()));
        let for_worker = InvitationLine::parse(&text, InvitationKind::Worker);
        assert_eq!(for_worker, Err(LineError::OtherKind(InvitationKind::User)));
    }

    #[test]
    fn every_cut_and_every_changed_character_is_named() {
        let text = line().expose();
        for place in 1..text.len() {
            assert_eq!(parse(&text[..place]), Err(LineError::CutOff), "{place}");
            assert_eq!(parse(&text[place..]), Err(LineError::Foreign), "{place}");
        }
        for (place, _) in text.char_indices().filter(|(_, character)| *character != '/') {
            let altered = format!("{}X{}", &text[..place], &text[place + 1..]);
            assert_eq!(parse(&altered), Err(LineError::Altered), "{place}");
        }
    }
}
