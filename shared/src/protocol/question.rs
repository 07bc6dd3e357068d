//! Questions: alerts that end with an answer.

use crate::rfc3339::Rfc3339;
use crate::timestamp::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The choices of a question that names none.
pub const DEFAULT_CHOICES: [&str; 2] = ["yes", "no"];

/// What makes an alert a question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuestionInfo {
    /// The possible answers, of which there are one to three.
    pub choices: Vec<String>,
    /// The choice of the alert's `resolved_by`. A question that is resolved without one has been
    /// withdrawn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer: Option<String>,
    /// When it is too late to answer (RFC 3339).
    #[serde(with = "Rfc3339")]
    pub expires_at: Timestamp,
}

/// How a question has ended.
#[derive(Debug, Clone, Serialize)]
pub struct QuestionOutcome {
    /// The id of its alert.
    pub id: u64,
    /// The choice, unless the question was withdrawn.
    pub answer: Option<String>,
    /// Who has given the answer.
    pub by: Option<String>,
}

impl QuestionInfo {
    /// Returns the choice that `text` names, in any case.
    pub fn find_choice(&self, text: &str) -> Option<&str> {
        let wanted = text.trim().to_lowercase();
        let mut choices = self.choices.iter().map(String::as_str);
        choices.find(|choice| choice.to_lowercase() == wanted)
    }

    /// Returns `true` if the answer is `no`, which must stop a script.
    pub fn is_declined(&self) -> bool {
        let answer = self.answer.as_ref();
        answer.is_some_and(|answer| answer.eq_ignore_ascii_case("no"))
    }

    /// Returns the words which report how the question has ended, such as `Answered yes by ann`.
    /// `by` is `None` for the hub.
    pub fn describe_end(&self, by: Option<&str>) -> String {
        let end = match &self.answer {
            Some(answer) => format!("Answered {answer}"),
            None => "Withdrawn".to_owned(),
        };
        match by {
            Some(by) => format!("{end} by {by}"),
            None => end,
        }
    }
}
