//! The options of single sign-on.

use super::Resolver;
use super::values::format_optional;
use hubbub_core::{OidcConfig, check_oidc_url};

impl Resolver {
    /// Returns `None` unless an identity provider is configured.
    pub(super) fn oidc(&mut self) -> Option<OidcConfig> {
        let parse = |text: &str| check_oidc_url(text).map(|()| Some(text.to_owned()));
        let issuer = self.resolve("oidc-issuer", None, parse, format_optional);
        let client_id = self.oidc_text("oidc-client-id", None);
        let client_secret = self.oidc_text("oidc-client-secret", None);
        let admin_group = self.oidc_text("oidc-admin-group", None);
        let member_group = self.oidc_text("oidc-member-group", None);
        let groups_claim = self.oidc_text("oidc-groups-claim", Some("groups"));
        let scopes = self.oidc_text("oidc-scopes", None);

        let issuer = issuer?;
        if !self.is_set("oidc-client-id") || !self.is_set("oidc-client-secret") {
            let message = "requires --oidc-client-id and --oidc-client-secret, from the provider";
            self.reject("oidc-issuer", message.to_owned());
        } else if !self.is_set("oidc-member-group") && !self.is_set("oidc-admin-group") {
            let message = "requires --oidc-member-group, which is * for everybody at the provider, \
                           or --oidc-admin-group";
            self.reject("oidc-issuer", message.to_owned());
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

    /// Resolves an option that requires `--oidc-issuer`.
    fn oidc_text(&mut self, name: &'static str, default: Option<&str>) -> Option<String> {
        let has_issuer = self.is_set("oidc-issuer");
        let parse = |text: &str| {
            if !has_issuer {
                Err("requires --oidc-issuer".to_owned())
            } else if text.is_empty() {
                Err("must not be empty".to_owned())
            } else {
                Ok(Some(text.to_owned()))
            }
        };
        let display = |value: &Option<String>| match value {
            Some(_) if name == "oidc-client-secret" => "(set)".to_owned(),
            value => format_optional(value),
        };
        self.resolve(name, default.map(str::to_owned), parse, display)
    }
}
