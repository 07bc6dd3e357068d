//! What the caller wants to learn from a check.

/// What a check of an HTTP address must find out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckPlan {
    /// How much of the body is read.
    pub body: BodyNeed,
    /// The statuses of the redirects that are the answer, and so are not followed.
    pub final_statuses: Vec<u16>,
}

/// How much of a response's body a check reads.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum BodyNeed {
    /// None of it.
    #[default]
    Nothing,
    /// As much as it takes to see each of these texts, in the same case.
    Until(Vec<String>),
    /// All of it.
    Whole,
}
