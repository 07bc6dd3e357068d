//! The options of single sign-on.

use super::Resolver;
use super::options::{self, Key};
use hubbub_app::OidcConfig;

impl Resolver {
    /// Returns `None` unless an identity provider is configured.
    pub(super) fn oidc(&mut self) -> Option<OidcConfig> {
        let issuer = self.get_optional(options::OIDC_ISSUER);
        let client_id = self.oidc_text(options::OIDC_CLIENT_ID);
        let client_secret = self.oidc_text(options::OIDC_CLIENT_SECRET);
        let admin_group = self.oidc_text(options::OIDC_ADMIN_GROUP);
        let member_group = self.oidc_text(options::OIDC_MEMBER_GROUP);
        let groups_claim = self.oidc_text(options::OIDC_GROUPS_CLAIM);
        let scopes = self.oidc_text(options::OIDC_SCOPES);

        let issuer = issuer?;
        if !self.is_set(options::OIDC_CLIENT_ID) || !self.is_set(options::OIDC_CLIENT_SECRET) {
            let message = "requires --oidc-client-id and --oidc-client-secret, from the provider";
            self.reject(options::OIDC_ISSUER, message);
        } else if !self.is_set(options::OIDC_MEMBER_GROUP)
            && !self.is_set(options::OIDC_ADMIN_GROUP)
        {
            let message = "requires --oidc-member-group, which is * for everybody at the provider, \
                           or --oidc-admin-group";
            self.reject(options::OIDC_ISSUER, message);
        }
        Some(OidcConfig {
            issuer,
            client_id: client_id?,
            client_secret: client_secret?,
            admin_group,
            member_group,
            groups_claim: groups_claim?,
            scopes: scopes.filter(|it| it != "none"),
        })
    }

    /// Returns the value or the default of an option that requires `--oidc-issuer`.
    fn oidc_text(&mut self, key: Key<String>) -> Option<String> {
        if self.is_set(key) && !self.is_set(options::OIDC_ISSUER) {
            self.reject(key, "requires --oidc-issuer");
            return None;
        }
        match key.default {
            "none" => self.get_optional(key),
            _ => Some(self.get(key)),
        }
    }
}
