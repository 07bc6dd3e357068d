//! The trait that each type of target implements.

use crate::endpoint::PostUrl;
use crate::sender::SendAttempt;
use crate::{Invalid, Providers, SendOutcome, ServiceQuota};
use std::sync::Arc;

pub(super) type Parsed = Result<Arc<dyn Notifier>, Invalid>;

/// The behavior of one type of target. The methods without a comment implement those of
/// [`Target`](crate::Target).
pub(crate) trait Notifier: Send + Sync {
    /// Makes one attempt. The error is the outcome of an attempt that ended without a response.
    fn send(&self, attempt: &SendAttempt<'_>) -> Result<SendOutcome, SendOutcome>;

    fn masked(&self) -> String;

    /// Returns the URL that the address policy applies to, unless the operator has chosen it.
    fn endpoint(&self) -> Option<&PostUrl>;

    /// Returns a text, possibly secret, that identifies the final destination within this type.
    fn identity(&self) -> String {
        self.endpoint()
            .map_or_else(|| self.masked(), PostUrl::identity)
    }

    fn recipient(&self) -> Option<String> {
        None
    }

    fn private_topic(&self) -> Option<&str> {
        None
    }

    fn quotas(&self, _providers: &Providers) -> Vec<ServiceQuota> {
        Vec::new()
    }
}
