//! ACL rules and their text syntax, such as `read-write=team.>`.

use crate::names::{Pattern, fold_case, overlap, quote, validate_client_name};
use crate::protocol::error::ProtocolError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// The grantee of rules that apply to all clients, including anonymous ones. No account can have
/// this name.
pub const EVERYONE: &str = "everyone";

/// The prefix of an account's token.
pub const TOKEN_PREFIX: &str = "tk_";

/// The prefix of a monitor's ping key.
pub const PING_KEY_PREFIX: &str = "hb_";

/// The length of a token or a ping key in bytes, with its prefix.
pub const SECRET_BYTES: usize = 32;

/// The characters of a token or a ping key after its prefix. No two of them look alike.
pub const SECRET_ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// Returns `true` if `text` has the prefix and the length of an account's token.
pub fn is_token(text: &str) -> bool {
    text.starts_with(TOKEN_PREFIX) && text.len() == SECRET_BYTES
}

/// The lengths of a token or a ping key that an admin supplies. The shortest holds 128 bits.
const SUPPLIED_SECRET_BYTES: RangeInclusive<usize> = 22..=128;

/// Returns `true` if `text` can be a token or a ping key: it is long enough to be secret, and needs
/// no escapes in a URL.
pub fn may_be_secret(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    SUPPLIED_SECRET_BYTES.contains(&text.len()) && text.bytes().all(is_plain)
}

/// Checks [`may_be_secret`]. The error is `bad-argument`. It calls `text` a `noun`, and does not
/// quote it.
pub fn validate_secret(text: &str, noun: &str) -> Result<(), ProtocolError> {
    if may_be_secret(text) {
        return Ok(());
    }
    let (min, max) = SUPPLIED_SECRET_BYTES.into_inner();
    Err(ProtocolError::bad_argument(format!(
        "a {noun} must be {min} to {max} random letters, digits, dashes and underscores, such as a \
         UUID"
    )))
}

/// Returns `true` if a ping key is a UUID with dashes. As at Healthchecks, such a key identifies its
/// monitor, whereas any other is followed by the channel.
pub fn is_uuid_key(key: &str) -> bool {
    key.parse::<uuid::fmt::Hyphenated>().is_ok()
}

/// The subject that stands for the topics of UnifiedPush, spelled as in ntfy's access rules. It is
/// not a pattern: only rules can name it, and it matches only what [`is_push_topic`] accepts.
pub const PUSH_TOPICS: &str = "up*";

/// Returns `true` if `channel` has the form of the UnifiedPush topics that ntfy's app generates:
/// `up` and 12 letters or digits. Twelve lower-case letters are taken for a word, as in
/// `uptimemonitors`. The app generates such a topic once in 34,000 times.
pub fn is_push_topic(channel: &str) -> bool {
    channel.strip_prefix("up").is_some_and(|id| {
        id.len() == 12
            && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
            && !id.bytes().all(|byte| byte.is_ascii_lowercase())
    })
}

/// A permission on a [`Subject`], which is a set of channels, services or users.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Permission {
    /// Allows subscribing to and listing a channel, providing a service, or looking up a user.
    Read,
    /// Allows publishing to and modifying a channel, calling a service, or messaging a user.
    Write,
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Permission::Read {
            "read"
        } else {
            "write"
        })
    }
}

/// The permissions that a rule grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Access {
    /// Denies reading and writing.
    None,
    /// Grants reading.
    Read,
    /// Grants writing.
    Write,
    /// Grants reading and writing.
    ReadWrite,
}

impl Access {
    /// Returns `true` if this access level includes `permission`.
    pub fn grants(self, permission: Permission) -> bool {
        match self {
            Access::None => false,
            Access::Read => permission == Permission::Read,
            Access::Write => permission == Permission::Write,
            Access::ReadWrite => true,
        }
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Access::None => "none",
            Access::Read => "read",
            Access::Write => "write",
            Access::ReadWrite => "read-write",
        })
    }
}

impl FromStr for Access {
    type Err = ProtocolError;

    fn from_str(text: &str) -> Result<Access, ProtocolError> {
        Ok(match text.to_ascii_lowercase().as_str() {
            "none" => Access::None,
            "read" | "subscribe" => Access::Read,
            "write" | "publish" => Access::Write,
            "read-write" => Access::ReadWrite,
            _ => {
                let message = format!(
                    "invalid access level {}: expected read, write, read-write or none",
                    quote(text)
                );
                return Err(ProtocolError::bad_argument(message));
            }
        })
    }
}

/// The kind of resource that a rule applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SubjectKind {
    /// Channels, written without a prefix.
    Channel,
    /// Services, written as `service:NAME`.
    Service,
    /// Users, written as `person:NAME`.
    Person,
}

impl SubjectKind {
    /// Returns the prefix that marks a subject of this kind, such as `service:`.
    pub fn prefix(self) -> &'static str {
        match self {
            SubjectKind::Channel => "",
            SubjectKind::Service => "service:",
            SubjectKind::Person => "person:",
        }
    }

    /// Splits the text of a subject into its kind and the rest.
    fn split(text: &str) -> (SubjectKind, &str) {
        [SubjectKind::Service, SubjectKind::Person]
            .into_iter()
            .find_map(|kind| Some((kind, text.strip_prefix(kind.prefix())?)))
            .unwrap_or((SubjectKind::Channel, text))
    }

    /// Returns `name` with the prefix that makes it parse as a [`Subject`] of this kind.
    ///
    /// A channel has a prefix only if its name would be read as another kind: the channel
    /// `person:ann` is written as `#person:ann`.
    pub fn qualify(self, name: &str) -> String {
        if self == SubjectKind::Channel && SubjectKind::split(name).0 != self {
            format!("#{name}")
        } else {
            format!("{}{name}", self.prefix())
        }
    }
}

/// The set of channels, services or users that a rule applies to. The subject `>`, without a
/// prefix, matches resources of all three kinds.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Subject {
    /// The kind of resource.
    pub kind: SubjectKind,
    /// A name or a pattern. For users, it is in lower case.
    pub pattern: Box<str>,
}

impl Subject {
    /// Parses a subject without its prefix. Fails if `text` is not a valid name or pattern.
    pub fn new(kind: SubjectKind, text: &str) -> Result<Subject, ProtocolError> {
        let pattern = match kind {
            // Client names may contain characters that are invalid in patterns.
            SubjectKind::Person if validate_client_name(text).is_ok() => fold_case(text),
            SubjectKind::Person => Pattern::parse(&fold_case(text))?.as_str().into(),
            _ => Pattern::parse(text)?.as_str().into(),
        };
        Ok(Subject { kind, pattern })
    }

    fn is_universal(&self) -> bool {
        self.kind == SubjectKind::Channel && &*self.pattern == ">"
    }

    /// Returns `true` for `up*`, which matches the [topics of UnifiedPush](is_push_topic).
    pub fn is_push_topics(&self) -> bool {
        self.kind == SubjectKind::Channel && &*self.pattern == PUSH_TOPICS
    }

    /// Returns `true` if this subject is `up*`, and `other` is one of its topics.
    fn has_push_topic(&self, other: &Subject) -> bool {
        self.is_push_topics() && other.kind == self.kind && is_push_topic(&other.pattern)
    }

    /// Returns `true` if this subject matches everything that `other` matches.
    pub fn covers(&self, other: &Subject) -> bool {
        let covers = || overlap(&self.pattern, &other.pattern) == Some(true);
        (self.kind == other.kind || self.is_universal()) && covers() || self.has_push_topic(other)
    }

    /// Returns `true` if at least one resource matches both subjects.
    pub fn overlaps(&self, other: &Subject) -> bool {
        let kinds_match = self.kind == other.kind || self.is_universal() || other.is_universal();
        kinds_match && overlap(&self.pattern, &other.pattern).is_some()
            || self.has_push_topic(other)
            || other.has_push_topic(self)
    }

    /// Returns a key that sorts more specific subjects first. Tokens are compared from the left,
    /// and the order is a literal, `up*`, `*`, `>`.
    pub fn sort_key(&self) -> (bool, Vec<u8>) {
        let rank = |token| match token {
            ">" => 3,
            "*" => 2,
            PUSH_TOPICS => 1,
            _ => 0,
        };
        // If the ranks of one pattern are a prefix of another's, the shorter pattern sorts first.
        (
            self.is_universal(),
            self.pattern.split('.').map(rank).collect(),
        )
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.kind.qualify(&self.pattern))
    }
}

impl FromStr for Subject {
    type Err = ProtocolError;

    fn from_str(text: &str) -> Result<Subject, ProtocolError> {
        let (kind, pattern) = SubjectKind::split(text);
        if text == PUSH_TOPICS {
            let pattern = pattern.into();
            return Ok(Subject { kind, pattern });
        }
        Subject::new(kind, pattern)
    }
}

/// An ACL rule, such as `read-write=team.>`. The account that it belongs to is stored separately.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(with = "String")]
#[serde(into = "String", try_from = "String")]
pub struct Rule {
    /// The granted permissions.
    pub access: Access,
    /// The resources that the rule applies to.
    pub subject: Subject,
}

impl Rule {
    /// Returns `true` if the rule grants write access to `up*`, which allows nothing but pushes.
    pub fn allows_pushes(&self) -> bool {
        self.subject.is_push_topics() && self.access.grants(Permission::Write)
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.access, self.subject)
    }
}

impl From<Rule> for String {
    fn from(rule: Rule) -> String {
        rule.to_string()
    }
}

impl TryFrom<String> for Rule {
    type Error = ProtocolError;

    fn try_from(text: String) -> Result<Rule, ProtocolError> {
        text.parse()
    }
}

impl FromStr for Rule {
    type Err = ProtocolError;

    fn from_str(text: &str) -> Result<Rule, ProtocolError> {
        let invalid = || {
            ProtocolError::bad_argument(format!(
                "invalid rule {}: expected ACCESS=SUBJECT, such as read-write=team.>",
                quote(text)
            ))
        };
        let (access, subject) = text.split_once('=').ok_or_else(invalid)?;
        Ok(Rule {
            access: access.parse()?,
            subject: subject.parse()?,
        })
    }
}

/// Returns the confirmation message for a rule change. `access` is `None` if the rule was removed.
pub fn describe_change(account: &str, subject: &Subject, access: Option<Access>) -> String {
    let text = match access {
        None => return format!("{account} has no rule of its own for {subject}"),
        Some(Access::None) => format!("denied access to {subject} for {account}"),
        Some(access) => format!("{account} has {access} on {subject}"),
    };
    if subject.is_push_topics() {
        return text + ", which stands for UnifiedPush topics: up and 12 letters or digits";
    }
    if subject.pattern.contains('/') {
        return text + "; note that MQTT topic levels map to dots, so write a/+/# as a.*.>";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subject(text: &str) -> Subject {
        text.parse().expect(text)
    }

    #[test]
    fn rules_round_trip() {
        for text in [
            "read-write=team.>",
            "none=service:deploy",
            "read=person:ann",
            "write=>",
        ] {
            assert_eq!(text.parse::<Rule>().expect(text).to_string(), text);
        }
        assert_eq!(
            "publish=builds.>"
                .parse::<Rule>()
                .expect("a rule")
                .to_string(),
            "write=builds.>"
        );
        for text in [
            "team.>",
            "all=team.>",
            "read=team..x",
            "read=person:a,b",
            "",
        ] {
            assert!(text.parse::<Rule>().is_err(), "{text}");
        }
    }

    #[test]
    fn universal_subject_covers_all_kinds() {
        for text in ["a.b", "service:x", "person:ann[1]", ">", "service:>"] {
            assert!(subject(">").covers(&subject(text)), "{text}");
        }
        assert!(
            !subject("service:>").covers(&subject("x"))
                && !subject("a.>").overlaps(&subject("service:a.b"))
        );
        assert!(subject("person:ANN").covers(&subject("person:ann")));
        assert!(subject("person:HR.*").covers(&subject("person:HR.ann")));
        assert!(!subject(">").covers(&subject("$sys.client.opened")));
    }

    #[test]
    fn push_subject_matches_only_push_topics() {
        let push = subject("up*");
        let topic = subject("upQ3rTz8LmW2xa");
        assert!(push.covers(&topic) && topic.overlaps(&push) && !topic.covers(&push));
        assert!(subject("*").covers(&push) && push.overlaps(&subject(">")));
        for other in [
            "uptime",
            "uptimemonitors",
            "upQ3rTz8LmW2xa.x",
            "service:upQ3rTz8LmW2xa",
        ] {
            assert!(!push.overlaps(&subject(other)), "{other}");
        }
        assert!(topic.sort_key() < push.sort_key() && push.sort_key() < subject("*").sort_key());
        assert!(Subject::new(SubjectKind::Channel, "up*").is_err());
        assert!("ops*".parse::<Subject>().is_err());
    }

    #[test]
    fn more_specific_subjects_sort_first() {
        let mut subjects = ["a.>", ">", "a.b", "*.b", "a.*", "service:>", "*"].map(subject);
        subjects.sort_by_key(Subject::sort_key);
        let texts = subjects.each_ref().map(Subject::to_string);
        assert_eq!(texts, ["a.b", "a.*", "a.>", "*", "*.b", "service:>", ">"]);
    }
}
