//! ACL filtering of list replies.
//!
//! Each server applies the filter while it collects rows. Hidden rows therefore do not count toward
//! limits, and do not cause a reply to be marked as truncated.

use super::AccessControl;
use hubbub_hub::{Login, Principal};
use hubbub_shared::protocol::access::SubjectKind;
use std::sync::Arc;

/// A filter for the list rows that one caller may see. The default hides nothing.
#[derive(Clone, Default)]
pub struct Visibility {
    access: Option<Arc<AccessControl>>,
    login: Option<Arc<Login>>,
}

impl Visibility {
    /// Creates the filter for a caller on this server.
    pub fn new(access: &Arc<AccessControl>, login: Option<Arc<Login>>) -> Visibility {
        Visibility {
            access: (!access.is_open()).then(|| access.clone()),
            login,
        }
    }

    /// Creates the filter for a caller that is connected to another server.
    pub fn remote(access: &Arc<AccessControl>, viewer: Principal) -> Visibility {
        Visibility::new(access, Some(Arc::new(access.login(viewer))))
    }

    /// Returns the principal that peers pass to [`Visibility::remote`], or `None` if they need not
    /// filter.
    pub fn viewer(&self) -> Option<Principal> {
        let login = self.login.as_deref();
        (!self.access.as_ref()?.is_admin(login)).then(|| {
            login
                .map(|login| login.principal.clone())
                .unwrap_or_default()
        })
    }

    /// Returns `true` if the caller may see a channel, a service or a user.
    pub fn includes(&self, kind: SubjectKind, name: &str) -> bool {
        let login = self.login.as_deref();
        self.access.as_ref().is_none_or(|access| {
            access.can_see(login, kind, name) && !access.cache().hides_inbox(login, kind, name)
        })
    }
}
