//! Single sign-on, with an identity provider whose answers the tests forge.

use crate::fixture::{Fixture, device, text};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use hubbub_shared::clock;
use hubbub_shared::protocol::limits::MAX_TOKENS_PER_DAY;
use hubbub_simulation::{DAY, DatabaseFault, Hub, MINUTE, Receiver, SECOND, World, simulate};
use hubbub_tests::Encoding;
use hubbub_tests::client::http::Response;
use hubbub_tests::environment::receiver::Response::{Hold, Status};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::HashMap;

simulate!(
    login_finishes_on_another_server,
    invalid_id_tokens_are_refused,
    code_works_only_in_the_login_that_requested_it,
    rotated_key_applies_at_once,
    role_follows_the_groups_at_each_login,
    leaving_the_groups_ends_the_logins,
    removal_warns_of_the_ways_back,
    #[ignore = "slow system test"]
    logins_count_toward_the_token_quota,
    people_are_matched_by_issuer_and_subject,
    credentials_expire_but_paging_needs_no_provider,
    unusable_provider_is_reported,
    groups_come_in_many_shapes,
    names_come_from_many_claims,
    claims_may_be_in_signed_user_info_or_the_access_token,
    failure_of_user_info_changes_no_role,
    secret_is_sent_in_the_way_that_the_provider_accepts,
    scopes_can_be_configured,
    errors_name_their_cause,
);

const ISSUER: &str = "https://id.example.org";
const DISCOVERY: &str = ".well-known/openid-configuration";

struct Provider {
    issuer: &'static str,
    key: EncodingKey,
    key_id: &'static str,
}

/// A login that a browser has started.
struct Login {
    /// The parameters of the authorization request.
    query: HashMap<String, String>,
    verifier: String,
}

impl Provider {
    /// Generates a key, and publishes it with the provider's metadata.
    fn publish(issuer: &'static str, key_id: &'static str) -> Provider {
        let provider = Provider {
            issuer,
            key: new_key(),
            key_id,
        };
        let mut jwk = json!(Jwk::from_encoding_key(&provider.key, Algorithm::ES256).unwrap());
        jwk["kid"] = key_id.into();
        let shared = json!({"kty": "oct", "kid": key_id, "k": "c2hhcmVk"});
        let keys = json!({"keys": [{"kid": 7}, shared, jwk]});
        Receiver.set_body("keys", &keys.to_string());
        Receiver.set_body(DISCOVERY, &provider.metadata().to_string());
        provider
    }

    fn metadata(&self) -> Value {
        let url = |path| format!("{}/{path}", self.issuer);
        json!({
            "issuer": self.issuer,
            "authorization_endpoint": url("authorize?tenant=1"),
            "token_endpoint": url("token"),
            "jwks_uri": url("keys"),
            "userinfo_endpoint": url("userinfo"),
            "scopes_supported": ["openid", "profile", "groups"],
        })
    }

    /// Starts a server. Without `args`, it admits everybody.
    fn hub(&self, world: &World, name: &str, args: &[&str]) -> Hub {
        let args = match args {
            [] => &["--oidc-member-group=*"][..],
            _ => args,
        };
        let builder = world.hub_named(name).args(["--oidc-issuer", self.issuer]);
        let client = ["--oidc-client-id=hubbub", "--oidc-client-secret=a:b c"];
        builder.args(client).args(args.iter().copied()).start()
    }

    /// Returns the claims of a valid ID token.
    fn claims(&self, login: &Login, subject: &str) -> Value {
        json!({
            "iss": self.issuer,
            "aud": "hubbub",
            "sub": subject,
            "exp": clock::timestamp().unix_ms() / 1000 + 600,
            "nonce": login.query["nonce"],
        })
    }

    fn sign(&self, claims: &Value) -> String {
        self.sign_with(Algorithm::ES256, &self.key, claims)
    }

    fn sign_with(&self, algorithm: Algorithm, key: &EncodingKey, claims: &Value) -> String {
        let mut header = Header::new(algorithm);
        header.kid = Some(self.key_id.to_owned());
        jsonwebtoken::encode(&header, claims, key).unwrap()
    }

    /// Logs in the person whom `user_info` describes.
    fn log_in(&self, hub: &Hub, user_info: Value) -> Response {
        let login = Login::start(hub);
        let token = self.sign(&self.claims(&login, &text(&user_info["sub"])));
        login.finish(hub, &token, &user_info)
    }

    /// Logs in a person whose ID token has the claims in `more`, and whose user info has none.
    fn log_in_with_id_token(&self, hub: &Hub, subject: &str, more: Value) -> Response {
        let login = Login::start(hub);
        let mut claims = self.claims(&login, subject);
        for (name, value) in more.as_object().unwrap() {
            claims[name] = value.clone();
        }
        login.finish(hub, &self.sign(&claims), &json!({"sub": subject}))
    }
}

impl Login {
    fn start(hub: &Hub) -> Login {
        let reply = hub.http("POST /v1/sso/start", &[], "").ok();
        let url = text(&reply["url"]);
        Login {
            query: parse_form(url.split_once('?').unwrap().1.as_bytes()),
            verifier: text(&reply["verifier"]),
        }
    }

    /// Presents a code for which the provider returns `id_token`.
    fn finish(&self, hub: &Hub, id_token: &str, user_info: &Value) -> Response {
        let tokens = json!({"id_token": id_token, "access_token": "access"});
        Receiver.set_body("token", &tokens.to_string());
        Receiver.set_body("userinfo", &user_info.to_string());
        let body = json!({
            "code": "code",
            "state": self.query["state"],
            "verifier": self.verifier,
            "stay_logged_in": true,
        });
        hub.http("POST /v1/sso/finish", &[], body.to_string())
    }
}

fn new_key() -> EncodingKey {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256);
    EncodingKey::from_ec_der(&pair.unwrap().serialize_der())
}

fn parse_form(form: &[u8]) -> HashMap<String, String> {
    form_urlencoded::parse(form).into_owned().collect()
}

fn add_admin(hub: &Hub) {
    hub.operator().call("account add root role=admin").ok();
}

fn ann() -> Value {
    json!({"sub": "1", "preferred_username": "ann", "name": "Ann Lee"})
}

#[track_caller]
fn assert_fails(response: &Response, status: u32, reason: &str) {
    assert!(
        response.status == status && response.body.contains(reason),
        "expected {status} {reason}: {response:?}"
    );
}

fn login_finishes_on_another_server(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let alpha = provider.hub(world, "alpha", &[]);
    let beta = provider.hub(world, "beta", &[]);
    let anonymous = alpha.client(Encoding::Json).call("subscribe general");
    assert_eq!(anonymous.code(), "not-allowed");
    let guess = alpha.http("GET /v1/account", &["Authorization: Bearer tk_guess"], "");
    assert_eq!(guess.status, 401);

    let login = Login::start(&alpha);
    assert_ne!(Login::start(&alpha).verifier, login.verifier);
    assert_eq!(Receiver.take(DISCOVERY).len(), 1);
    assert_eq!(login.query["scope"], "openid profile groups");
    assert_eq!(login.query["tenant"], "1");
    assert!(!login.query.values().any(|it| it.contains(&login.verifier)));
    alpha.kill();

    let token = provider.sign(&provider.claims(&login, "1"));
    assert_fails(&login.finish(&beta, &token, &ann()), 403, "set-up link");
    let setup_url = text(&beta.operator().call("stats").json()["setup_url"]);
    let signup = format!(
        "signup {} root correct-horse",
        setup_url.split_once('#').unwrap().1
    );
    beta.client(Encoding::Json).call(&signup).ok();
    let reply = login.finish(&beta, &token, &ann()).ok();
    let request = Receiver.next("token");
    let form = parse_form(&request.body);
    let challenge = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(&form["code_verifier"]));
    assert_eq!(challenge, login.query["code_challenge"]);
    assert_eq!(
        form["redirect_uri"],
        "http://localhost:7411/v1/sso/callback"
    );
    let credentials = BASE64_STANDARD.encode("hubbub:a%3Ab+c");
    assert_eq!(
        request.headers["authorization"],
        format!("Basic {credentials}")
    );

    beta.kill();
    let f = Fixture::new(provider.hub(world, "alpha", &[]));
    let mut client = f.login(&text(&reply["token"]));
    client.call("publish general hello").ok();
    let person = client.call("people ann").json()["people"][0].clone();
    assert_eq!(person["display_name"], "Ann Lee");
    assert!(person["bot"] != true && person["admin"] != true, "{person}");
    assert_eq!(client.call("access").json()["accounts"][0]["sso"], true);
    let conversations = client.call("conversations").json().to_string();
    assert!(conversations.contains("\"general\""), "{conversations}");
    assert_eq!(provider.log_in(&f.hub, ann()).ok()["account"], "ann");
}

fn invalid_id_tokens_are_refused(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let hub = provider.hub(world, "alpha", &[]);
    add_admin(&hub);
    let login = Login::start(&hub);
    let valid = provider.claims(&login, "1");
    let now_s = clock::timestamp().unix_ms() / 1000;

    for (claim, value, reason) in [
        ("aud", json!("other"), "InvalidAudience"),
        ("aud", json!([]), "InvalidAudience"),
        ("aud", json!(["hubbub", "other"]), "another client"),
        ("aud", Value::Null, "claim: aud"),
        ("azp", json!("other"), "another client"),
        (
            "iss",
            json!("https://evil.example"),
            "evil.example\\\", but --oidc-issuer is",
        ),
        ("iss", Value::Null, "claim: iss"),
        ("nonce", json!("other"), "nonce"),
        ("nonce", Value::Null, "nonce"),
        ("exp", json!(now_s - 61), "expired"),
        ("exp", Value::Null, "claim: exp"),
        ("nbf", json!(now_s + 300), "not valid yet"),
        ("sub", json!(""), "invalid subject"),
        ("sub", json!("2"), "another subject"),
        ("sub", Value::Null, "claim: sub"),
    ] {
        let mut claims = valid.clone();
        claims[claim] = value;
        claims
            .as_object_mut()
            .unwrap()
            .retain(|_, it| !it.is_null());
        let response = login.finish(&hub, &provider.sign(&claims), &ann());
        assert_fails(&response, 403, reason);
    }

    world.fast_forward(5 * MINUTE);
    let signed = provider.sign(&valid);
    let (unsigned, _) = signed.rsplit_once('.').unwrap();
    let (_, payload) = unsigned.split_once('.').unwrap();
    let none = BASE64_URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
    let hmac = |secret: &[u8]| {
        let key = EncodingKey::from_secret(secret).unwrap();
        provider.sign_with(Algorithm::HS256, &key, &valid)
    };
    let forged = provider.sign_with(Algorithm::ES256, &new_key(), &valid);
    for (token, reason) in [
        (forged, "InvalidSignature"),
        (format!("{unsigned}."), "InvalidSignature"),
        (format!("{none}.{payload}."), "needs a signature"),
        // With a published key, and with the client secret.
        (hmac(b"shared"), "needs a signature"),
        (hmac(b"a:b c"), "needs a signature"),
    ] {
        assert_fails(&login.finish(&hub, &token, &ann()), 403, reason);
    }

    assert_eq!(world.sql("SELECT key FROM account_name"), ["root"]);
    login.finish(&hub, &signed, &ann()).ok();
}

fn code_works_only_in_the_login_that_requested_it(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let hub = provider.hub(world, "alpha", &[]);
    add_admin(&hub);
    let victim = Login::start(&hub);
    let attacker = Login::start(&hub);
    let token = provider.sign(&provider.claims(&victim, "1"));

    let foreign = Login {
        query: victim.query.clone(),
        verifier: attacker.verifier.clone(),
    };
    assert_fails(&foreign.finish(&hub, &token, &ann()), 403, "elsewhere");
    assert!(Receiver.take("token").is_empty());

    // This provider ignores PKCE, and accepts a code more than once.
    victim.finish(&hub, &token, &ann()).ok();
    assert_fails(&attacker.finish(&hub, &token, &ann()), 403, "nonce");

    // Further failures stop reaching the provider.
    let statuses: Vec<_> = (0..40)
        .map(|_| attacker.finish(&hub, &token, &ann()).status)
        .collect();
    assert_eq!(statuses.last(), Some(&429));
    assert!(Receiver.take("token").len() < 25);
    world.fast_forward(2 * MINUTE);
    provider.log_in(&hub, ann()).ok();
}

fn rotated_key_applies_at_once(world: &World) {
    let old = Provider::publish(ISSUER, "a");
    let hub = old.hub(world, "alpha", &[]);
    add_admin(&hub);
    old.log_in(&hub, ann()).ok();

    let new = Provider::publish(ISSUER, "b");
    new.log_in(&hub, ann()).ok();
    assert_fails(
        &old.log_in(&hub, ann()),
        403,
        "not in the provider's key set",
    );
}

fn role_follows_the_groups_at_each_login(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let groups = [
        "--oidc-admin-group=ops",
        "--oidc-member-group=staff",
        "--oidc-groups-claim=roles",
    ];
    let mut f = Fixture::new(provider.hub(world, "alpha", &groups));
    let log_in = |hub: &Hub, roles: Value| {
        let user_info = json!({"sub": "1", "name": "Ann", "roles": roles, "groups": ["ops"]});
        provider.log_in(hub, user_info)
    };
    let role = || world.sql("SELECT role FROM account WHERE key = 'ann'");
    for roles in [Value::Null, json!(["staffers", "OPS"]), json!("devops")] {
        assert_fails(&log_in(&f.hub, roles), 403, "staff");
    }
    assert!(role().is_empty());

    let mut admin = f.login(&text(&log_in(&f.hub, json!("ops")).ok()["token"]));
    admin.call("account add ci").ok();
    let issued = text(&admin.call("token create ci").json()["token"]);
    f.login(&issued);

    assert_fails(&log_in(&f.hub, json!(["staff"])), 403, "only admin");
    assert_eq!(role(), ["admin"]);
    f.login(&issued);
    f.run("account add root role=admin");

    // The demotion applies to her other logins, and not to the program's token that she created.
    log_in(&f.hub, json!(["staff"])).ok();
    assert_eq!(role(), ["member"]);
    assert_eq!(admin.call("account add eve").code(), "not-allowed");
    f.login(&issued);

    f.run("account change ann role=user");
    log_in(&f.hub, json!(["staff"])).ok();
    assert_eq!(role(), ["user"]);
    log_in(&f.hub, json!(["staff", "ops"])).ok();
    assert_eq!(role(), ["admin"]);
}

fn leaving_the_groups_ends_the_logins(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let hub = provider.hub(world, "alpha", &["--oidc-admin-group=ops"]);
    let log_in = |hub: &Hub, groups: Value| {
        provider.log_in(hub, json!({"sub": "1", "name": "Ann", "groups": groups}))
    };
    let role = || world.sql("SELECT role FROM account WHERE key = 'ann'");
    let try_token = |token: &str| hub.client(Encoding::Json).call(&format!("login {token}"));
    let leave = |groups: Value| {
        let token = text(&log_in(&hub, json!(["ops"])).ok()["token"]);
        try_token(&token).ok();
        assert_fails(&log_in(&hub, groups), 403, "only the group");
        assert_eq!(try_token(&token).code(), "not-allowed");
    };

    // The only admin keeps the role.
    leave(json!(["staff"]));
    assert_eq!(role(), ["admin"]);
    add_admin(&hub);

    // Unknown groups change nothing.
    let token = text(&log_in(&hub, json!(["ops"])).ok()["token"]);
    assert_fails(&log_in(&hub, Value::Null), 403, "only the group");
    try_token(&token).ok();
    assert_eq!(role(), ["admin"]);
    leave(json!([]));
    assert_eq!(role(), ["member"]);

    log_in(&hub, json!(["ops"])).ok();
    let groups = ["--oidc-admin-group=ops", "--oidc-member-group=*"];
    let open = provider.hub(world, "beta", &groups);
    assert_fails(&log_in(&open, Value::Null), 403, "sent no claim");
    assert_eq!(role(), ["admin"]);
}

fn removal_warns_of_the_ways_back(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let mut f = Fixture::new(provider.hub(world, "alpha", &[]));
    add_admin(&f.hub);
    provider.log_in(&f.hub, ann()).ok();
    assert!(f.run("ban ann dry_run=on")["warning"].is_null());

    let invitation = text(&f.run("invite create uses=10")["id"]);
    for command in [
        "ban ann dry_run=on",
        "ban ann",
        "account delete ann dry_run=on",
        "account delete ann",
    ] {
        let warning = text(&f.run(command)["warning"]);
        assert!(warning.contains(&invitation), "{warning}");
        let is_deletion = command.contains("delete");
        assert_eq!(warning.contains("single sign-on"), is_deletion, "{warning}");
    }
}

fn logins_count_toward_the_token_quota(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let f = Fixture::new(provider.hub(world, "alpha", &[]));
    add_admin(&f.hub);
    let mut client = f.login(&text(&provider.log_in(&f.hub, ann()).ok()["token"]));
    for _ in 1..MAX_TOKENS_PER_DAY {
        let id = text(&client.call("token create ann").json()["id"]);
        client.call(&format!("token delete {id}")).ok();
    }
    provider.log_in(&f.hub, ann()).ok();
    let refused = provider.log_in(&f.hub, ann());
    assert!(refused.body.contains("tokens per day"), "{refused:?}");
}

fn people_are_matched_by_issuer_and_subject(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let mut f = Fixture::new(provider.hub(world, "alpha", &[]));
    f.run("account add ann role=admin");
    let account = |provider: &Provider, hub: &Hub, subject: &str, name: &str| {
        let user_info = json!({"sub": subject, "email": name, "name": "Ann"});
        text(&provider.log_in(hub, user_info).ok()["account"])
    };
    for (subject, name, expected) in [
        ("1", "ann@example.org", "ann2"),
        ("2", "ANN", "ann3"),
        ("1", "renamed", "ann2"),
        ("3", "ann.lee@example.org", "annlee"),
        ("4", "Zoë.Müller", "zoe.muller"),
        ("5", "operator", "operator2"),
        ("6", "everyone", "everyone2"),
        ("7", "王", "ann4"),
    ] {
        assert_eq!(account(&provider, &f.hub, subject, name), expected);
    }
    let impostors = "SELECT key FROM account WHERE role = 'admin' OR display_name IS NOT NULL";
    assert_eq!(world.sql(impostors), ["ann"]);

    f.run("ban ann2");
    assert_fails(&provider.log_in(&f.hub, ann()), 403, "ann2 is banned");
    f.run("account delete ann3");
    assert_eq!(account(&provider, &f.hub, "2", "ann"), "ann5");

    f.hub.kill();
    let other = Provider::publish("https://other.example.org", "a");
    let hub = other.hub(world, "alpha", &[]);
    assert_eq!(account(&other, &hub, "3", "annlee"), "annlee2");

    // A password makes the stranded account a local one.
    hub.operator()
        .call("account change annlee correct-horse")
        .ok();
    hub.client(Encoding::Json)
        .call("login annlee correct-horse")
        .ok();
    let unlinked = "SELECT key FROM account WHERE oidc_id IS NULL ORDER BY key";
    assert_eq!(world.sql(unlinked), ["ann", "annlee"]);
}

fn credentials_expire_but_paging_needs_no_provider(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let mut f = Fixture::new(provider.hub(world, "alpha", &["--oidc-admin-group=ops"]));
    f.run("provider set pushover http://app1@127.0.0.1:8080");
    let user_info = json!({"sub": "1", "name": "Ann", "groups": ["ops"]});
    let reply = provider.log_in(&f.hub, user_info).ok();
    let mut client = f.login(&text(&reply["token"]));
    for command in ["password correct-horse", "account change ann correct-horse"] {
        assert_eq!(client.call(command).code(), "not-allowed");
    }
    let derived = client.call("token create ann expires=900d").json().clone();
    assert_eq!(
        text(&derived["expires_at"])[..19],
        text(&reply["expires_at"])[..19]
    );
    let writer = client.call("token create ann can=write=ops").json().clone();
    assert_eq!(writer["expires_at"], Value::Null);
    let push = device(&Receiver.url("push"));
    client.call(&format!("contact add {push}")).ok();
    f.run("contact add person=ann pushover:u123456789abcdefghijklmnopqrst");
    f.run("policy set ops channels=ops 0s=person:ann");

    for path in [DISCOVERY, "token", "keys", "userinfo"] {
        Receiver.respond(path, Hold);
    }
    world.fast_forward_roughly(29 * DAY);
    f.login(&text(&reply["token"]));
    world.fast_forward_roughly(2 * DAY);
    for token in [&reply["token"], &derived["token"]] {
        let login = format!("login {}", text(token));
        let (_, message) = f.hub.client(Encoding::Json).call(&login).error();
        assert!(message.contains("expired"), "{message}");
    }

    Receiver.take("push");
    Receiver.take("1/messages.json");
    f.run("alert open ops key=disk full");
    Receiver.next("push");
    let page = parse_form(&Receiver.next("1/messages.json").body);
    let link = format!("POST /v1/{}", page["url"].split_once("/v1/").unwrap().1);
    assert_eq!(f.hub.http(&link, &[], "").status, 200);
    assert_eq!(f.alert("ops", "disk")["state"], "acked");
}

fn unusable_provider_is_reported(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let hub = provider.hub(world, "alpha", &[]);
    add_admin(&hub);
    let start = || hub.http("POST /v1/sso/start", &[], "");
    for (field, value, reason) in [
        ("issuer", format!("{ISSUER}/"), "--oidc-issuer"),
        ("authorization_endpoint", "javascript:1".into(), "HTTPS"),
        ("jwks_uri", "http://id.example.org/keys".into(), "HTTPS"),
        ("padding", "x".repeat(300_000), "limit"),
    ] {
        let mut metadata = provider.metadata();
        metadata[field] = value.into();
        Receiver.set_body(DISCOVERY, &metadata.to_string());
        assert_fails(&start(), 503, reason);
        assert_fails(&start(), 503, reason);
        assert_eq!(Receiver.take(DISCOVERY).len(), 1);
        world.advance(6 * SECOND);
    }

    let mut metadata = provider.metadata();
    metadata["token_endpoint_auth_methods_supported"] = json!(["client_secret_post"]);
    Receiver.set_body(DISCOVERY, &metadata.to_string());
    // Without the user info, the new account would have no name.
    Receiver.respond("userinfo", Status(500));
    // However often that happens, it starts no backoff.
    for _ in 0..40 {
        assert_fails(&provider.log_in(&hub, ann()), 503, "user info: 500");
    }
    let form = parse_form(&Receiver.next("token").body);
    assert_eq!(form["client_secret"], "a:b c");
    Receiver.respond("userinfo", Status(200));

    world.set_database_fault(Some(DatabaseFault::RejectsCommits));
    assert_eq!(provider.log_in(&hub, ann()).status, 503);
    world.set_database_fault(None);
    world.fast_forward(MINUTE);
    assert_eq!(provider.log_in(&hub, ann()).ok()["account"], "ann");
}

fn groups_come_in_many_shapes(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let start = |claim: &str| {
        let claim = format!("--oidc-groups-claim={claim}");
        provider.hub(world, "alpha", &["--oidc-member-group=staff", &claim])
    };
    let hub = start("groups");
    add_admin(&hub);
    for (groups, status) in [
        (json!(["/staff"]), 200),
        (json!("staff"), 200),
        (json!(r#"["ops", "staff"]"#), 200),
        (json!({"name": "staff"}), 200),
        (json!([{"id": "staff"}]), 200),
        (json!("ops, staff"), 403),
        (json!("x;staff"), 403),
        (json!({"staff": null}), 403),
        (json!({"staff": []}), 403),
        (json!({"staff": "false"}), 403),
        (json!([{"id": "staff", "displayName": "guests"}]), 403),
        (json!({"staff": {"1001": "example.org"}}), 200),
        (json!([{"id": 7, "name": "staff"}]), 200),
        (json!([{"value": "7", "display": "staff"}]), 200),
        (json!(["/guests/staff", "ops,staff"]), 403),
        (json!("former staff"), 403),
        (json!({"staff": false, "guest": {"staff": "staff"}}), 403),
        (json!([{"name": "guests", "description": "staff"}]), 403),
    ] {
        let response = provider.log_in(&hub, json!({"sub": "1", "groups": groups}));
        assert_eq!(response.status, status, "{groups}: {response:?}");
    }

    let login = Login::start(&hub);
    let mut claims = provider.claims(&login, "1");
    claims["groups"] = json!([]);
    let token = provider.sign(&claims);
    let user_info = json!({"sub": "1", "groups": ["staff"]});
    login.finish(&hub, &token, &user_info).ok();
    // Without the user info, an empty list must not count as a departure.
    assert_fails(&login.finish(&hub, &token, &json!({})), 503, "no subject");
    hub.kill();

    let claims = json!({
        "realm_access": {"roles": ["staff"]},
        "resource_access": {"hub.example.org": {"roles": ["staff"]}},
        "https://example.org/groups": ["staff"],
    });
    for claim in [
        "realm_access.roles",
        "resource_access.hub.example.org.roles",
        "https://example.org/groups",
    ] {
        let hub = start(claim);
        provider
            .log_in_with_id_token(&hub, "1", claims.clone())
            .ok();
        hub.kill();
    }
}

fn names_come_from_many_claims(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let hub = provider.hub(world, "alpha", &[]);
    add_admin(&hub);
    for (claims, name) in [
        (json!({"upn": "ann@corp.example", "name": "Ann Lee"}), "ann"),
        (json!({"unique_name": "CORP\\bob"}), "bob"),
        (json!({"cognito:username": "cat"}), "cat"),
        (json!({"email": "", "nickname": "dan"}), "dan"),
    ] {
        let reply = provider.log_in_with_id_token(&hub, name, claims).ok();
        assert_eq!(reply["account"], name);
    }

    for user_info in ["{}", r#"{"error": "invalid_token"}"#] {
        Receiver.respond_once("userinfo", Status(200), user_info);
        let reply = provider.log_in_with_id_token(&hub, "5", json!({"name": "Иван"}));
        assert_eq!(reply.ok()["account"], "user");
    }
}

fn claims_may_be_in_signed_user_info_or_the_access_token(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let hub = provider.hub(world, "alpha", &["--oidc-admin-group=ops"]);
    let claims = json!({"sub": "1", "aud": "account", "name": "Ann", "groups": ["ops"]});
    let signed = provider.sign(&claims);
    let forged = provider.sign_with(Algorithm::ES256, &new_key(), &claims);

    let with_user_info = |token: &str| {
        Receiver.respond_once("userinfo", Status(200), token);
        provider.log_in_with_id_token(&hub, "1", json!({}))
    };
    assert_fails(&with_user_info(&forged), 503, "user info: InvalidSignature");
    assert_eq!(with_user_info(&signed).ok()["account"], "ann");

    let with_access_token = |token: &str, user_info_status| {
        let login = Login::start(&hub);
        let id_token = provider.sign(&provider.claims(&login, "1"));
        let tokens = json!({"id_token": id_token, "access_token": token});
        Receiver.respond_once("token", Status(200), &tokens.to_string());
        Receiver.respond("userinfo", Status(user_info_status));
        login.finish(&hub, "", &json!({"sub": "1"}))
    };
    assert_fails(&with_access_token(&forged, 200), 403, "sent no claim");
    let foreign = provider.sign(&json!({"sub": "2", "groups": ["ops"]}));
    assert_fails(&with_access_token(&foreign, 200), 403, "sent no claim");
    with_access_token(&signed, 200).ok();
    with_access_token(&signed, 401).ok();
    assert_fails(&with_access_token(&signed, 500), 503, "user info: 500");
}

fn failure_of_user_info_changes_no_role(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let groups = ["--oidc-admin-group=ops", "--oidc-member-group=staff"];
    let f = Fixture::new(provider.hub(world, "alpha", &groups));
    let open = provider.hub(world, "beta", &[groups[0], "--oidc-member-group=*"]);
    add_admin(&f.hub);
    let admin = json!({"sub": "1", "name": "Ann", "groups": ["ops"]});
    let token = text(&provider.log_in(&f.hub, admin.clone()).ok()["token"]);

    for failure in [Status(401), Status(500), Hold] {
        Receiver.respond("userinfo", failure);
        for hub in [&f.hub, &open] {
            let response = provider.log_in(hub, admin.clone());
            assert!(response.body.contains("user info"), "{response:?}");
        }
        let member = json!({"name": "Bob", "groups": ["staff"]});
        provider.log_in_with_id_token(&f.hub, "2", member).ok();
        provider.log_in_with_id_token(&open, "2", json!({})).ok();
    }
    let admins = "SELECT key FROM account WHERE role = 'admin' ORDER BY key";
    assert_eq!(world.sql(admins), ["ann", "root"]);
    f.login(&token);
}

fn secret_is_sent_in_the_way_that_the_provider_accepts(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let hub = provider.hub(world, "alpha", &[]);
    add_admin(&hub);
    let log_in = |errors: &[&str]| {
        for error in errors {
            Receiver.respond_once("token", Status(400), &json!({"error": error}).to_string());
        }
        provider.log_in(&hub, ann())
    };
    let methods = || {
        Vec::from_iter(Receiver.take("token").iter().map(|request| {
            let is_basic = request.headers.contains_key("authorization");
            let is_post = parse_form(&request.body).contains_key("client_secret");
            assert_ne!(is_basic, is_post);
            if is_basic { "basic" } else { "post" }
        }))
    };

    log_in(&["invalid_client"]).ok();
    log_in(&[]).ok();
    assert_eq!(methods(), ["basic", "post", "post"]);

    // Neither a bad code nor a wrong secret changes the method.
    assert_fails(&log_in(&["invalid_grant", "invalid_grant"]), 403, "expired");
    let rejected = log_in(&["invalid_client", "invalid_client"]);
    assert_fails(&rejected, 503, "--oidc-client-secret");
    assert_eq!(methods(), ["post", "basic", "post", "basic"]);

    // The rejected request has used up the code.
    let used_up = log_in(&["invalid_client", "invalid_grant"]);
    assert_fails(&used_up, 503, "log in once more");
    log_in(&[]).ok();
    assert_eq!(methods(), ["post", "basic", "basic"]);

    // Some providers blame the code for the wrong method.
    log_in(&["invalid_grant"]).ok();
    log_in(&[]).ok();
    assert_eq!(methods(), ["basic", "post", "post"]);
}

fn scopes_can_be_configured(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let args = [
        "--oidc-member-group=*",
        "--oidc-scopes=email openid",
        "--oidc-scopes=roles",
    ];
    let hub = provider.hub(world, "alpha", &args);
    assert_eq!(Login::start(&hub).query["scope"], "openid email roles");
}

fn errors_name_their_cause(world: &World) {
    let provider = Provider::publish(ISSUER, "a");
    let hub = provider.hub(world, "alpha", &["--oidc-member-group=staff"]);
    for (claims, cause) in [
        (json!({"_claim_names": {"groups": "a"}}), "too many groups"),
        (json!({"hasgroups": true}), "too many groups"),
        (json!({"roles": ["staff"]}), "--oidc-groups-claim"),
        (json!({"groups": []}), "your groups are []"),
        (json!({"groups": "Sales, staff"}), "Sales, staff"),
        (json!({"groups": ["CN=staff,DC=corp"]}), "CN=staff,DC=corp"),
    ] {
        let response = provider.log_in_with_id_token(&hub, "1", claims);
        assert_fails(&response, 403, cause);
    }

    Receiver.respond_once("userinfo", Status(401), "");
    let response = provider.log_in(&hub, ann());
    assert_fails(&response, 403, "--oidc-groups-claim");
    assert_fails(&response, 403, "user info: 401");

    let described = |code| json!({"error": code, "error_description": "Incorrect redirect_uri"});
    for (status, body, cause) in [
        (401, json!(""), "--oidc-client-secret"),
        (400, described("invalid_grant"), "Incorrect redirect_uri"),
        (400, described("invalid_request"), "Incorrect redirect_uri"),
        (200, json!({"access_token": "a"}), "no ID token"),
    ] {
        for _ in 0..if status == 200 { 1 } else { 2 } {
            Receiver.respond_once("token", Status(status), &body.to_string());
        }
        let response = provider.log_in(&hub, ann());
        assert!(response.body.contains(cause), "{response:?}");
    }

    // Authentik without a signing key.
    Receiver.set_body("keys", "{}");
    let login = Login::start(&hub);
    let key = EncodingKey::from_secret(b"a:b c").unwrap();
    let token = provider.sign_with(Algorithm::HS256, &key, &provider.claims(&login, "1"));
    let response = login.finish(&hub, &token, &ann());
    assert_fails(&response, 403, "choose a signing key");
}
