//! The ACL filter for lists. Every server applies it while it collects rows, so hidden rows count towards no limit and do not
//! affect `truncated`. It never authorizes anything but reading a list.

use super::AccessControl;
use hubbub_hub::{Login, Principal};
use hubbub_shared::access::SubjectKind;
use std::sync::Arc;

/// The rows that one caller may see. The default hides nothing.
#[derive(Clone, Default)]
pub struct Visibility {
    access: Option<Arc<AccessControl>>,
    login: Option<Arc<Login>>,
}

impl Visibility {
    /// Creates the view of a caller on this server.
    pub fn new(access: &Arc<AccessControl>, login: Option<Arc<Login>>) -> Visibility {
        Visibility { access: (!access.is_open()).then(|| access.clone()), login }
    }

    /// Creates the view of a caller on another server.
    pub fn remote(access: &Arc<AccessControl>, viewer: Principal) -> Visibility {
        Visibility::new(access, Some(Arc::new(access.login(viewer))))
    }

    /// Returns the argument for [`Visibility::remote`], or `None` if other servers need not filter.
    pub fn viewer(&self) -> Option<Principal> {
        let login = self.login.as_deref();
        (!self.access.as_ref()?.is_admin(login))
            .then(|| login.map(|login| login.principal.clone()).unwrap_or_default())
    }

    /// Returns whether the caller may see a channel, a service or a person.
    pub fn includes(&self, kind: SubjectKind, name: &str) -> bool {
        self.access.as_ref().is_none_or(|access| access.can_see(self.login.as_deref(), kind, name))
    }
}
