//! An OpenID Connect relying party: the authorization code flow with PKCE. Its calls block.
//!
//! Servers keep no state for a login in progress, so any of them can finish it. The browser keeps
//! the PKCE verifier, from which the state and the nonce are derived. Signing keys are fetched for
//! each login, so a rotation applies at once.

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use hubbub_auth::{digest, random_secret};
use hubbub_notify::{HttpOverride, http_agent};
use hubbub_shared::clock;
use hubbub_shared::encoding::tree;
use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::{Code, ProtocolError};
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Validation};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::{Duration, Instant};
use ureq::http::Response;
use ureq::{Agent, Body, RequestBuilder};
use url::{Host, Url, form_urlencoded};

/// The time limit of each request to the provider.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a response. Key sets with certificate chains have some tens of kilobytes.
const MAX_RESPONSE_BYTES: u64 = 256 << 10;
/// How long the provider's metadata is reused, so that anonymous requests are not passed on to it.
const METADATA_TTL: Duration = Duration::from_secs(60);
/// How long a failure to fetch the metadata is reused.
const METADATA_FAILURE_TTL: Duration = Duration::from_secs(5);
/// The tolerated difference between the clocks of the hub and the provider, in seconds.
const CLOCK_SKEW_S: f64 = 60.0;
/// Maximum length of a subject (OpenID Connect Core 1.0, section 2).
const MAX_SUBJECT_BYTES: usize = 255;

type Result<T> = std::result::Result<T, ProtocolError>;
type Claims = Map<String, Value>;

/// The options of single sign-on.
#[derive(Clone)]
pub struct OidcConfig {
    /// The provider's issuer identifier, which has passed [`check_oidc_url`].
    pub issuer: String,
    pub client_id: String,
    pub client_secret: String,
    /// The group whose people are admins. Without one, roles are managed in the hub.
    pub admin_group: Option<String>,
    /// The group that anybody but an admin needs in order to log in, or `*` for everybody. Without
    /// one, only admins can.
    pub member_group: Option<String>,
    /// The name of the claim that holds a group or a list of groups.
    pub groups_claim: String,
}

impl fmt::Debug for OidcConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OidcConfig")
            .field("issuer", &self.issuer)
            .finish_non_exhaustive()
    }
}

/// The start of a login.
#[derive(Serialize)]
pub struct AuthorizationRequest {
    /// The provider's page to which the browser goes.
    url: String,
    /// The PKCE verifier: a secret that the browser keeps until it returns.
    verifier: String,
}

/// What a browser presents when it returns from the provider.
#[derive(Deserialize)]
pub struct AuthorizationResponse {
    code: String,
    state: String,
    /// From the [`AuthorizationRequest`].
    verifier: String,
    /// Whether to issue a token for a month instead of a day.
    #[serde(default)]
    pub(crate) stay_logged_in: bool,
}

/// A person whom the provider has authenticated.
pub(crate) struct Identity {
    /// `ISSUER#SUBJECT`. An issuer has no fragment, so this is unambiguous.
    pub id: String,
    claims: Claims,
}

impl Identity {
    /// Returns the value of a claim, if it is a string.
    pub(crate) fn text(&self, claim: &str) -> Option<&str> {
        self.claims.get(claim)?.as_str()
    }

    /// Returns `true` if the provider has sent a claim.
    pub(crate) fn has_claim(&self, claim: &str) -> bool {
        self.claims.get(claim).is_some_and(|it| !it.is_null())
    }

    /// Returns `true` if a claim is `value`, or a list that contains it.
    pub(crate) fn has(&self, claim: &str, value: &str) -> bool {
        match self.claims.get(claim) {
            Some(Value::Array(values)) => values.iter().any(|it| it == value),
            single => single.is_some_and(|it| it == value),
        }
    }
}

/// The provider's metadata (OpenID Connect Discovery 1.0, section 3).
#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    scopes_supported: Option<Vec<String>>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct TokenResponse {
    id_token: String,
    access_token: String,
}

/// A JSON Web Key Set. Its keys are parsed one by one, so that an unusual key hides no others.
#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

/// The hub as the client of one provider.
///
/// Methods fail with `no-responders` if the provider is unusable, and with `not-allowed` if it does
/// not vouch for the person.
pub(crate) struct RelyingParty {
    pub config: OidcConfig,
    agent: Agent,
    /// The latest metadata or failure, and when it expires.
    metadata: Mutex<Option<(Result<Arc<Metadata>>, Instant)>>,
}

impl RelyingParty {
    pub(crate) fn new(config: OidcConfig, http_override: Option<HttpOverride>) -> RelyingParty {
        RelyingParty {
            config,
            agent: http_agent(http_override),
            metadata: Mutex::default(),
        }
    }

    /// Starts a login that returns to `redirect_uri`.
    pub(crate) fn authorize(&self, redirect_uri: &str) -> Result<AuthorizationRequest> {
        let metadata = self.metadata()?;
        // RFC 7636, section 4.1 requires at least 43 characters.
        let verifier = random_secret()? + &random_secret()?;
        let challenge = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(&verifier));

        // Some providers reject a scope that they do not know, and `groups` is not a standard one.
        let mut scopes = vec!["openid"];
        for scope in ["profile", "email", "groups"] {
            let supported = metadata.scopes_supported.as_ref();
            if supported.map_or(scope != "groups", |all| all.iter().any(|it| it == scope)) {
                scopes.push(scope);
            }
        }

        let parameters = [
            ("response_type", "code"),
            ("client_id", &self.config.client_id),
            ("redirect_uri", redirect_uri),
            ("scope", &scopes.join(" ")),
            ("state", &digest(&["state", &verifier])),
            ("nonce", &digest(&["nonce", &verifier])),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ];
        let url = Url::parse_with_params(&metadata.authorization_endpoint, parameters);
        let url = url.map_err(|error| unusable("metadata", error))?.into();
        Ok(AuthorizationRequest { url, verifier })
    }

    /// Redeems the code of a login that was started with the same `redirect_uri`.
    pub(crate) fn identify(
        &self,
        response: &AuthorizationResponse,
        redirect_uri: &str,
    ) -> Result<Identity> {
        if response.state != digest(&["state", &response.verifier]) {
            return Err(refused("this login was started elsewhere; log in again"));
        }
        let metadata = self.metadata()?;
        let tokens = self.redeem(&metadata, response, redirect_uri)?;

        let keys = limited(self.agent.get(&metadata.jwks_uri)).call();
        let nonce = digest(&["nonce", &response.verifier]);
        let mut claims = self
            .verify(&tokens.id_token, read_json("key set", keys)?, &nonce)
            .map_err(|reason| refused(format!("the provider's ID token is invalid: {reason}")))?;
        let subject = claims["sub"].as_str().unwrap_or_default().to_owned();
        if !(1..=MAX_SUBJECT_BYTES).contains(&subject.len()) || subject.contains(char::is_control) {
            return Err(refused("the provider's ID token has an invalid subject"));
        }

        // Some providers give the name and the groups only here.
        if let Some(url) = &metadata.userinfo_endpoint {
            let request = limited(self.agent.get(url))
                .header("authorization", format!("Bearer {}", tokens.access_token));
            let mut user_info: Claims = read_json("user info", request.call())?;
            if user_info.get("sub") != claims.get("sub") {
                return Err(refused("the provider's user info is about another subject"));
            }
            user_info.append(&mut claims);
            claims = user_info;
        }

        let id = format!("{}#{subject}", self.config.issuer);
        Ok(Identity { id, claims })
    }

    fn metadata(&self) -> Result<Arc<Metadata>> {
        if let Some((metadata, expiry)) = &*self.metadata.lock()
            && clock::now() < *expiry
        {
            return metadata.clone();
        }

        let metadata = self.fetch_metadata().map(Arc::new);
        let ttl = match metadata {
            Ok(_) => METADATA_TTL,
            Err(_) => METADATA_FAILURE_TTL,
        };
        *self.metadata.lock() = Some((metadata.clone(), clock::now() + ttl));
        metadata
    }

    fn fetch_metadata(&self) -> Result<Metadata> {
        let issuer = &self.config.issuer;
        let base = issuer.trim_end_matches('/');
        let request = self
            .agent
            .get(format!("{base}/.well-known/openid-configuration"));
        let metadata: Metadata = read_json("metadata", limited(request).call())?;
        if metadata.issuer != *issuer {
            let reason = format!(
                "it names the issuer {:?}, but --oidc-issuer is {issuer:?}",
                metadata.issuer
            );
            return Err(unusable("metadata", reason));
        }
        let endpoints = [
            &metadata.authorization_endpoint,
            &metadata.token_endpoint,
            &metadata.jwks_uri,
        ];
        for url in endpoints.into_iter().chain(&metadata.userinfo_endpoint) {
            check_oidc_url(url).map_err(|reason| unusable("metadata", reason))?;
        }
        Ok(metadata)
    }

    /// Exchanges a code for tokens. The provider accepts each code only once.
    fn redeem(
        &self,
        metadata: &Metadata,
        response: &AuthorizationResponse,
        redirect_uri: &str,
    ) -> Result<TokenResponse> {
        let id = self.config.client_id.as_str();
        let secret = self.config.client_secret.as_str();
        let mut request = limited(self.agent.post(&metadata.token_endpoint));
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", &response.code),
            ("redirect_uri", redirect_uri),
            ("code_verifier", &response.verifier),
        ];

        let methods = metadata.token_endpoint_auth_methods_supported.as_ref();
        if methods.is_none_or(|all| all.iter().any(|it| it == "client_secret_basic")) {
            // Both parts are URL-encoded first (RFC 6749, section 2.3.1).
            let encode =
                |text: &str| String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()));
            let credentials = BASE64_STANDARD.encode(format!("{}:{}", encode(id), encode(secret)));
            request = request.header("authorization", format!("Basic {credentials}"));
        } else {
            form.extend([("client_id", id), ("client_secret", secret)]);
        }
        read_json("token endpoint", request.send_form(form))
    }

    /// Validates an ID token (OpenID Connect Core 1.0, section 3.1.3.7). Returns its claims, which
    /// include `sub`, or the reason for its rejection.
    fn verify(
        &self,
        token: &str,
        key_set: KeySet,
        nonce: &str,
    ) -> std::result::Result<Claims, String> {
        for part in token.split('.') {
            let json = BASE64_URL_SAFE_NO_PAD.decode(part).unwrap_or_default();
            tree::check_keys(&json).map_err(|error| error.to_string())?;
        }

        let unsigned = || "it needs a signature with a public key algorithm, such as RS256";
        let header = jsonwebtoken::decode_header(token).map_err(|_| unsigned())?;
        if header.alg.family() == AlgorithmFamily::Hmac {
            return Err(unsigned().into());
        }

        let client_id = &self.config.client_id;
        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[&self.config.issuer]);
        validation.set_audience(&[client_id]);
        // The library checks a claim only if it is present.
        validation.set_required_spec_claims(&["iss", "aud", "sub", "exp"]);
        // The library would read the system's clock.
        validation.validate_exp = false;

        let keys = key_set.keys.into_iter();
        let candidates = keys
            .filter_map(|key| serde_json::from_value::<Jwk>(key).ok())
            .filter(|key| key.common.public_key_use != Some(PublicKeyUse::Encryption))
            .filter(|key| header.kid.is_none() || key.common.key_id == header.kid)
            .filter_map(|key| DecodingKey::from_jwk(&key).ok())
            .filter(|key| key.family() == header.alg.family());
        let claims = candidates
            .map(|key| jsonwebtoken::decode::<Claims>(token, &key, &validation))
            .reduce(|first, second| first.or(second))
            .ok_or("its signing key is not in the provider's key set")?
            .map_err(|error| error.to_string())?
            .claims;

        let now_s = clock::unix_ms() as f64 / 1000.0;
        let time = |claim| claims.get(claim).and_then(Value::as_f64);
        if time("exp").is_none_or(|at_s| at_s + CLOCK_SKEW_S < now_s)
            || time("nbf").is_some_and(|at_s| at_s - CLOCK_SKEW_S > now_s)
        {
            return Err("it has expired or is not valid yet; check both clocks".into());
        }
        let has_one_audience = claims["aud"].as_array().is_none_or(|all| all.len() == 1);
        if !claims
            .get("azp")
            .map_or(has_one_audience, |party| party == client_id)
        {
            return Err("it was issued to another client".into());
        }
        if claims.get("nonce").is_none_or(|it| it != nonce) {
            return Err("its nonce is not that of this login".into());
        }
        Ok(claims)
    }
}

/// Checks that the URL of a provider uses HTTPS or stays on this machine, and has no fragment.
/// Otherwise returns a message that says so.
pub fn check_oidc_url(text: &str) -> std::result::Result<(), String> {
    let is_secure = |url: &Url| match (url.scheme(), url.host()) {
        ("http", Some(Host::Domain(name))) => name == "localhost",
        ("http", Some(Host::Ipv4(addr))) => addr.is_loopback(),
        ("http", Some(Host::Ipv6(addr))) => addr.is_loopback(),
        (scheme, _) => scheme == "https",
    };
    if Url::parse(text).is_ok_and(|url| is_secure(&url) && url.fragment().is_none()) {
        return Ok(());
    }
    Err(format!(
        "{}: expected an HTTPS URL, such as https://login.example.org",
        quote(text)
    ))
}

/// Applies [`REQUEST_TIMEOUT`] to a request for JSON.
fn limited<B>(request: RequestBuilder<B>) -> RequestBuilder<B> {
    let timeout = Some(REQUEST_TIMEOUT);
    let config = request.header("accept", "application/json").config();
    config
        .timeout_global(timeout)
        .timeout_recv_body(timeout)
        // Logins are rare, and the provider may have closed an idle connection.
        .max_idle_age(Duration::ZERO)
        .build()
}

/// Parses the response of `endpoint`. Errors quote no part of it but its OAuth error code, because
/// it may contain tokens.
fn read_json<T: DeserializeOwned>(
    endpoint: &str,
    response: std::result::Result<Response<Body>, ureq::Error>,
) -> Result<T> {
    let mut response = response.map_err(|error| unusable(endpoint, error))?;
    let body = response.body_mut().with_config().limit(MAX_RESPONSE_BYTES);
    let body = body
        .read_to_vec()
        .map_err(|error| unusable(endpoint, error))?;
    let status = response.status();
    if status.is_success() {
        let malformed = |_| unusable(endpoint, "the response is not the expected JSON");
        tree::check_keys(&body).map_err(malformed)?;
        return serde_json::from_slice(&body).map_err(malformed);
    }

    let body = tree::parse(&body).unwrap_or_default();
    Err(match body["error"].as_str() {
        Some("invalid_grant") => refused("this login has expired or was used; log in again"),
        Some("invalid_client" | "unauthorized_client") => unusable(
            endpoint,
            "it rejects --oidc-client-id or --oidc-client-secret",
        ),
        // Providers name a bad code in many ways, and each must count as a failed login.
        Some(code) if status.is_client_error() => refused(format!(
            "the provider's {endpoint} refuses this login: {}",
            quote(code)
        )),
        Some(code) => unusable(endpoint, format!("{status}, {}", quote(code))),
        None => unusable(endpoint, status),
    })
}

fn refused(message: impl Into<String>) -> ProtocolError {
    ProtocolError::new(Code::NotAllowed, message.into())
}

fn unusable(endpoint: &str, reason: impl Display) -> ProtocolError {
    let message = format!("cannot use the identity provider's {endpoint}: {reason}");
    ProtocolError::new(Code::NoResponders, message)
}
