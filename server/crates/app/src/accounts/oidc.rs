//! An OpenID Connect relying party: the authorization code flow with PKCE. Its calls block.
//!
//! Servers keep no state for a login in progress, so any of them can finish it. The browser keeps
//! the PKCE verifier, from which the state and the nonce are derived. Signing keys are fetched for
//! each login, so a rotation applies at once.

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use hubbub_auth::{digest, random_secret};
use hubbub_notify::{SenderConfig, http_agent};
use hubbub_shared::clock;
use hubbub_shared::encoding::{escape::escape_text, tree};
use hubbub_shared::names::quote;
use hubbub_shared::protocol::error::{Code, DenialReason, ProtocolError};
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Validation};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use std::fmt::{self, Display};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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
/// The name in errors of the endpoint that redeems codes.
const TOKEN_ENDPOINT: &str = "token endpoint";

type Result<T> = std::result::Result<T, ProtocolError>;
/// A value, or why a token is invalid.
type Checked<T> = std::result::Result<T, String>;
type Fetched = std::result::Result<Response<Body>, ureq::Error>;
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
    /// The name of the claim that holds the groups, or a path with dots.
    pub groups_claim: String,
    /// The scopes to ask for, separated by commas or spaces. Without them, the provider's metadata
    /// decides.
    pub scopes: Option<String>,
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

/// The values that a browser presents when it returns from the provider.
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
    /// The claims of the ID token, the user info and the access token, in order of precedence.
    sources: Vec<Claims>,
    /// Why the user info is missing. A login that needs nothing from it still succeeds.
    pub user_info_error: Option<ProtocolError>,
}

impl Identity {
    /// Returns the value of a claim, if it is a string.
    pub(crate) fn text(&self, claim: &str) -> Option<&str> {
        self.get(claim)?.as_str()
    }

    /// Returns the groups from the first source that has any. Fails if they are unknown.
    pub(crate) fn groups(&self, claim: &str) -> Result<Vec<String>> {
        let values = self.sources.iter().filter_map(|claims| find(claims, claim));
        if let Some(groups) = values.map(group_names).find(|it| !it.is_empty()) {
            return Ok(groups);
        }
        // Entra ID sends one of these in place of more than 200 groups.
        let overage = self.get(&format!("_claim_names.{claim}"));
        let advice = format!(
            "the provider sent no claim {claim:?} with groups; if you are in the group, an admin \
             must check --oidc-groups-claim and --oidc-scopes"
        );
        match (overage.or(self.get("hasgroups")), &self.user_info_error) {
            (_, None) if self.get(claim).is_some() => Ok(Vec::new()),
            (Some(_), _) => Err(refused(
                "you are in too many groups for the provider to list (group overage); an admin \
                 can have it send only those that are assigned to this application",
            )),
            (None, Some(it)) => Err(ProtocolError::new(it.code, advice + "; " + &it.message)),
            (None, None) => Err(refused(advice)),
        }
    }

    fn get(&self, path: &str) -> Option<&Value> {
        self.sources.iter().find_map(|claims| find(claims, path))
    }
}

/// Returns the claim that is named `path`, or else follows its dots. Names may contain dots too.
fn find<'a>(claims: &'a Claims, path: &str) -> Option<&'a Value> {
    let nested = claims.iter().find_map(|(name, value)| {
        let rest = path.strip_prefix(name)?.strip_prefix('.')?;
        find(value.as_object()?, rest)
    });
    claims.get(path).filter(|it| !it.is_null()).or(nested)
}

/// Returns the groups in a claim. A text is never split, because a name may contain any separator.
fn group_names(claim: &Value) -> Vec<String> {
    let denials = [json!(null), json!(false), json!("false"), json!([])];
    match claim {
        Value::Array(items) => items.iter().filter_map(group_name).collect(),
        Value::String(text) if let Ok(names) = serde_json::from_str(text) => names,
        Value::Object(roles) if group_name(claim).is_none() => {
            let granted = roles.iter().filter(|(_, value)| !denials.contains(value));
            granted.map(|(name, _)| name.clone()).collect()
        }
        single => Vec::from_iter(group_name(single)),
    }
}

/// Returns the name of a group, or its ID if it has no name. Accepting both would let a group's
/// name match another group's ID.
fn group_name(group: &Value) -> Option<String> {
    // `display` and `value` are those of SCIM (RFC 7643, section 4.1.2).
    let fields = ["name", "displayName", "display", "id", "value"].map(|it| &group[it]);
    match fields.into_iter().find(|it| !it.is_null()).unwrap_or(group) {
        Value::Number(id) => Some(id.to_string()),
        name => name.as_str().map(str::to_owned),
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
    id_token: Option<String>,
    access_token: String,
}

/// A JSON Web Key Set. Its keys are parsed one by one, so that an unusual key hides no others.
#[derive(Deserialize)]
struct KeySet {
    #[serde(default)]
    keys: Vec<Value>,
}

/// The hub as the client of one provider.
///
/// Methods fail with `no-responders` if the provider is unusable, and with `not-allowed` if it does
/// not authenticate the person.
pub(crate) struct RelyingParty {
    pub config: OidcConfig,
    agent: Agent,
    /// The latest metadata or failure, and when it expires.
    metadata: Mutex<Option<(Result<Arc<Metadata>>, Instant)>>,
    /// Whether to send the client secret by the other method (HTTP Basic or form) than the metadata
    /// suggests.
    is_switched: AtomicBool,
}

impl RelyingParty {
    pub(crate) fn new(config: OidcConfig, outbound: &SenderConfig) -> RelyingParty {
        RelyingParty {
            config,
            agent: http_agent(outbound.proxy.clone(), outbound.http_override),
            metadata: Mutex::default(),
            is_switched: AtomicBool::new(false),
        }
    }

    /// Starts a login that returns to `redirect_uri`.
    pub(crate) fn authorize(&self, redirect_uri: &str) -> Result<AuthorizationRequest> {
        let metadata = self.metadata()?;
        // RFC 7636, section 4.1 requires at least 43 characters.
        let verifier = random_secret()? + &random_secret()?;
        let challenge = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(&verifier));

        let mut scopes = vec!["openid"];
        if let Some(configured) = &self.config.scopes {
            let configured = configured.split([',', ' ']);
            scopes.extend(configured.filter(|it| !["", "openid"].contains(it)));
        } else if let Some(supported) = &metadata.scopes_supported {
            // Some providers reject a scope that they do not know.
            let wanted = ["profile", "email", "groups"].into_iter();
            scopes.extend(wanted.filter(|scope| supported.iter().any(|it| it == scope)));
        } else {
            scopes.extend(["profile", "email"]);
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
        let redeem = |is_switched| self.redeem(&metadata, response, redirect_uri, is_switched);
        let tokens = self.try_both_methods(redeem)?;
        let no_id_token = refused("the provider sent no ID token; allow the scope openid there");
        let id_token = tokens.id_token.ok_or(no_id_token)?;

        let keys = limited(self.agent.get(&metadata.jwks_uri)).call();
        let keys = read_json("key set", keys)?;
        let nonce = digest(&["nonce", &response.verifier]);
        let claims = self
            .verify(&id_token, &keys, &nonce)
            .map_err(|reason| refused(format!("the provider's ID token is invalid: {reason}")))?;
        let subject = claims["sub"].as_str().unwrap_or_default().to_owned();
        if !(1..=MAX_SUBJECT_BYTES).contains(&subject.len()) || subject.contains(char::is_control) {
            return Err(refused("the provider's ID token has an invalid subject"));
        }

        // Some providers give the name and the groups only in the user info or the access token.
        let mut sources = vec![claims];
        let mut user_info_error = None;
        if let Some(url) = &metadata.userinfo_endpoint {
            match self.user_info(url, &tokens.access_token, &keys) {
                Ok(info) if info.get("sub") == sources[0].get("sub") => sources.push(info),
                Ok(_) => return Err(refused("the provider's user info is about another subject")),
                Err(error) => {
                    log::info!("single sign-on goes on without user info: {error}");
                    user_info_error = Some(error);
                }
            }
        }
        // During an outage, the access token must not overrule the user info.
        if !matches!(&user_info_error, Some(it) if it.code == Code::NoResponders) {
            let is_own = |it: &Claims| it.get("sub").is_none_or(|sub| *sub == subject);
            let claims = decode(&tokens.access_token, &keys, None).ok();
            sources.extend(claims.filter(is_own));
        }

        Ok(Identity {
            id: format!("{}#{subject}", self.config.issuer),
            sources,
            user_info_error,
        })
    }

    /// Fetches the user info, which is JSON or a signed token. Fails with `not-allowed` if the
    /// provider refuses the access token, as AD FS does.
    fn user_info(&self, url: &str, access_token: &str, keys: &KeySet) -> Result<Claims> {
        let invalid = |reason| unusable("user info", reason);
        check_oidc_url(url).map_err(invalid)?;
        let request = limited(self.agent.get(url));
        let request = request.header("authorization", format!("Bearer {access_token}"));
        let response = request.call();
        let is_refused = matches!(&response, Ok(it) if it.status() == 401 || it.status() == 403);
        let body = match read_body("user info", response) {
            Err(error) if is_refused => return Err(refused(error.message)),
            body => body?,
        };
        let info = match str::from_utf8(body.trim_ascii()) {
            // A token starts with `{` in Base64.
            Ok(jwt) if jwt.starts_with("ey") => decode(jwt, keys, None).map_err(invalid)?,
            _ => parse("user info", &body)?,
        };
        info.get("sub").ok_or(invalid("it has no subject".into()))?;
        Ok(info)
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
        let base = self.config.issuer.trim_end_matches('/');
        let request = self
            .agent
            .get(format!("{base}/.well-known/openid-configuration"));
        let metadata: Metadata = read_json("metadata", limited(request).call())?;
        check_issuer(&metadata.issuer, &self.config).map_err(|it| unusable("metadata", it))?;
        let endpoints = [
            &metadata.authorization_endpoint,
            &metadata.token_endpoint,
            &metadata.jwks_uri,
        ];
        for url in endpoints {
            check_oidc_url(url).map_err(|reason| unusable("metadata", reason))?;
        }
        Ok(metadata)
    }

    /// Calls `redeem` with one method of sending the client secret and, if that fails, with the
    /// other. The metadata does not say which one applies to this client. The method that works is
    /// tried first in the next login, because a rejected request may invalidate the code.
    fn try_both_methods<T>(&self, redeem: impl Fn(bool) -> Result<T>) -> Result<T> {
        let is_bad_code = |result: &Result<T>| match result {
            Ok(_) => false,
            Err(error) => error.reason == Some(DenialReason::InvalidToken),
        };
        let is_switched = self.is_switched.load(Ordering::Relaxed);
        let first = redeem(is_switched);
        if first.is_ok() {
            return first;
        }
        let second = redeem(!is_switched);
        if second.is_ok() || is_bad_code(&second) && !is_bad_code(&first) {
            self.is_switched.store(!is_switched, Ordering::Relaxed);
        }
        second.or(first)
    }

    /// Exchanges a code for tokens. The provider accepts each code only once.
    fn redeem(
        &self,
        metadata: &Metadata,
        response: &AuthorizationResponse,
        redirect_uri: &str,
        is_switched: bool,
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
        let has_basic = methods.is_none_or(|all| all.iter().any(|it| it == "client_secret_basic"));
        if has_basic != is_switched {
            // Both parts are URL-encoded first (RFC 6749, section 2.3.1).
            let encode =
                |text: &str| String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()));
            let credentials = BASE64_STANDARD.encode(format!("{}:{}", encode(id), encode(secret)));
            request = request.header("authorization", format!("Basic {credentials}"));
        } else {
            form.extend([("client_id", id), ("client_secret", secret)]);
        }
        read_json(TOKEN_ENDPOINT, request.send_form(form))
    }

    /// Validates an ID token (OpenID Connect Core 1.0, section 3.1.3.7). Returns its claims, which
    /// include `sub`, or the reason for its rejection.
    fn verify(&self, token: &str, keys: &KeySet, nonce: &str) -> Checked<Claims> {
        let client_id = &self.config.client_id;
        let claims = decode(token, keys, Some(client_id))?;
        check_issuer(claims["iss"].as_str().unwrap_or_default(), &self.config)?;

        let now_s = clock::timestamp().unix_ms() as f64 / 1000.0;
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

fn check_issuer(named: &str, OidcConfig { issuer, .. }: &OidcConfig) -> Checked<()> {
    let reason = format!("it names the issuer {named:?}, but --oidc-issuer is {issuer:?}");
    if named == issuer { Ok(()) } else { Err(reason) }
}

/// Returns the claims of a token that one of `keys` has signed. Checks the audience of an ID token
/// for `client`. Other tokens are obtained together with a valid one.
fn decode(token: &str, keys: &KeySet, client: Option<&str>) -> Checked<Claims> {
    for part in token.split('.') {
        let json = BASE64_URL_SAFE_NO_PAD.decode(part).unwrap_or_default();
        tree::check_keys(&json).map_err(|error| error.to_string())?;
    }

    let header = jsonwebtoken::decode_header(token).ok();
    let header = header.filter(|it| it.alg.family() != AlgorithmFamily::Hmac);
    let header = header.ok_or(
        "it needs a signature with a public key algorithm, such as RS256; at the provider, choose \
         a signing key for this client, and no encryption",
    )?;

    let mut validation = Validation::new(header.alg);
    // The library would read the system's clock.
    validation.validate_exp = false;
    validation.validate_aud = client.is_some();
    validation.required_spec_claims.clear();
    if let Some(client) = client {
        validation.set_audience(&[client]);
        // The library checks a claim only if it is present.
        validation.set_required_spec_claims(&["iss", "aud", "sub", "exp"]);
    }

    let keys = keys.keys.iter();
    let candidates = keys
        .filter_map(|key| Jwk::deserialize(key).ok())
        .filter(|key| key.common.public_key_use != Some(PublicKeyUse::Encryption))
        .filter(|key| header.kid.is_none() || key.common.key_id == header.kid)
        .filter_map(|key| DecodingKey::from_jwk(&key).ok())
        .filter(|key| key.family() == header.alg.family());
    let decoded = candidates
        .map(|key| jsonwebtoken::decode::<Claims>(token, &key, &validation))
        .reduce(|first, second| first.or(second))
        .ok_or("its signing key is not in the provider's key set")?;
    Ok(decoded.map_err(|error| error.to_string())?.claims)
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

fn read_json<T: DeserializeOwned>(endpoint: &str, response: Fetched) -> Result<T> {
    parse(endpoint, &read_body(endpoint, response)?)
}

fn parse<T: DeserializeOwned>(endpoint: &str, body: &[u8]) -> Result<T> {
    let parsed = tree::parse(body).and_then(serde_json::from_value);
    parsed.map_err(|_| unusable(endpoint, "the response is not the expected JSON"))
}

/// Returns the body of a successful response of `endpoint`. Errors quote only the OAuth error code
/// and the token endpoint's description of it, because other parts may contain tokens.
fn read_body(endpoint: &str, response: Fetched) -> Result<Vec<u8>> {
    let mut response = response.map_err(|error| unusable(endpoint, error))?;
    let body = response.body_mut().with_config().limit(MAX_RESPONSE_BYTES);
    let body = body
        .read_to_vec()
        .map_err(|error| unusable(endpoint, error))?;
    let status = response.status();
    if status.is_success() {
        return Ok(body);
    }

    let body = tree::parse(&body).unwrap_or_default();
    let is_redemption = endpoint == TOKEN_ENDPOINT;
    let description = match body["error_description"].as_str() {
        Some(text) if is_redemption => format!("; it says: {:.400}", escape_text(text)),
        _ if body["error"] == "invalid_grant" => ", which may have expired; log in again".into(),
        _ => String::new(),
    };
    let bad_code = "the provider refuses the code of this login";
    let bad_client = "it rejects --oidc-client-id or --oidc-client-secret, or the method of \
                      sending them; log in once more, and then check both options";
    let mut error = match body["error"].as_str() {
        Some("invalid_grant") => ProtocolError::denied(DenialReason::InvalidToken, bad_code),
        Some("invalid_client" | "unauthorized_client") => unusable(endpoint, bad_client),
        None if is_redemption && status == 401 => unusable(endpoint, bad_client),
        // Providers name a bad code in many ways, and each must count as a failed login.
        Some(code) if status.is_client_error() => refused(format!(
            "the provider's {endpoint} refuses this login: {}",
            quote(code)
        )),
        Some(code) => unusable(endpoint, format!("{status}, {}", quote(code))),
        None => unusable(endpoint, status),
    };
    error.message.to_mut().push_str(&description);
    Err(error)
}

pub(crate) fn refused(message: impl Into<String>) -> ProtocolError {
    ProtocolError::new(Code::NotAllowed, message.into())
}

fn unusable(endpoint: &str, reason: impl Display) -> ProtocolError {
    let message = format!("cannot use the identity provider's {endpoint}: {reason}");
    ProtocolError::new(Code::NoResponders, message)
}
