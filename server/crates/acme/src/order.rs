//! One order of a certificate, and the explanation of its failure.

use crate::AcmeConfig;
use crate::client::AuthorityClient;
use anyhow::{Context, bail};
use hubbub_persistence::Store;
use hubbub_runtime::rt;
use hubbub_shared::encoding::escape::escape_text;
use hubbub_store::repository::certificates;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Error, Identifier, Key, NewOrder, Order,
    OrderStatus,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;
use std::time::Duration;

/// The pause between polls of the authority. instant-acme's own polling needs tokio.
const POLL_PAUSE: Duration = Duration::from_secs(1);
/// The least time between orders that may have been issued. Let's Encrypt issues five per week.
const REISSUE_DELAY: Duration = Duration::from_secs(3600);
/// How much of the authority's error message is kept.
const MAX_REASON_CHARS: usize = 500;

/// Orders a certificate, and returns its new private key and its chain as one PEM text. Waits as
/// long as the authority reports progress, so the caller must set a timeout.
pub(crate) async fn place(
    config: &AcmeConfig,
    store: &Store,
    client: AuthorityClient,
    account_key: &str,
) -> anyhow::Result<String> {
    // This returns the key's account if it has one, so the key is all that needs to be stored.
    let account_key = PrivatePkcs8KeyDer::from_pem_slice(account_key.as_bytes())?;
    let account_key = (
        Key::from_pkcs8_der(account_key.clone_key())?,
        account_key.into(),
    );
    let (account, _) = Account::builder_with_http(Box::new(client))
        .create_from_key(account_key, config.directory.clone())
        .await?;

    let identifiers = [Identifier::Dns(config.domain.clone())];
    let mut order = account.new_order(&NewOrder::new(&identifiers)).await?;
    offer_challenge(&mut order, config.name(), store).await?;
    while order.refresh().await?.status == OrderStatus::Pending {
        rt::sleep(POLL_PAUSE).await;
    }
    if order.state().status != OrderStatus::Ready {
        return Err(validation_error(&mut order).await?.into());
    }

    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new([config.domain.clone()])?;
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&key)?;
    let name = config.name();
    store
        .transact(move |sql| certificates::hold(sql, &name, REISSUE_DELAY))
        .await?;
    loop {
        match finalize(&mut order, request.der()).await {
            Ok(Some(chain)) => return Ok(key.serialize_pem() + &chain),
            Ok(None) => {}
            Err(error) if order.state().status == OrderStatus::Invalid || is_refusal(&error) => {
                return Err(error.into());
            }
            Err(error) => {
                let error = escape_text(&error.to_string()).to_string();
                log::warn!(error = error.as_str(); "cannot fetch the certificate; retrying");
            }
        }
        rt::sleep(POLL_PAUSE).await;
    }
}

/// Sends the signing request, unless an earlier call has, and returns the chain once it is issued.
async fn finalize(order: &mut Order, request: &[u8]) -> Result<Option<String>, Error> {
    // The authority may have accepted a request whose response was lost.
    if order.refresh().await?.status == OrderStatus::Ready {
        order.finalize_csr(request).await?;
    }
    order.certificate().await
}

/// Returns `false` for failures of the network or of the authority's servers, which may pass.
fn is_refusal(error: &Error) -> bool {
    matches!(error, Error::Api(problem) if problem.status.is_none_or(|status| status < 500))
}

/// Stores the response to the order's challenge for all servers, and asks the authority to fetch
/// it. Does nothing if an earlier validation still counts.
async fn offer_challenge(order: &mut Order, name: String, store: &Store) -> anyhow::Result<()> {
    let mut authorizations = order.authorizations();
    let authorization = authorizations.next().await;
    let mut authorization = authorization.context("the order has no authorization")??;
    if authorization.status != AuthorizationStatus::Pending {
        return Ok(());
    }

    let mut challenge = authorization
        .challenge(ChallengeType::Http01)
        .context("the authority offers no HTTP-01 challenge")?;
    let token = challenge.token.clone();
    let response = challenge.key_authorization().as_str().to_owned();
    store
        .transact(move |sql| certificates::set_challenge(sql, &name, &token, &response))
        .await?;
    Ok(challenge.set_ready().await?)
}

/// Returns why an order has become invalid. Only its challenge has the details.
async fn validation_error(order: &mut Order) -> anyhow::Result<Error> {
    if let Some(authorization) = order.authorizations().next().await {
        let mut authorization = authorization?;
        let challenges = &authorization.refresh().await?.challenges;
        if let Some(problem) = challenges.iter().find_map(|it| it.error.clone()) {
            return Ok(problem.into());
        }
    }
    bail!("the authority has rejected the order without a reason")
}

/// Describes the failure of [`place`] in one line, which says what to check.
pub(crate) fn explain(error: &anyhow::Error, config: &AcmeConfig) -> String {
    let AcmeConfig { domain, directory } = config;
    // The types are those of RFC 8555, section 6.7.
    let (kind, reason) = match error.downcast_ref() {
        Some(Error::Api(problem)) => (
            problem.r#type.as_deref().unwrap_or_default(),
            problem.detail.clone().unwrap_or_else(|| error.to_string()),
        ),
        _ => ("", format!("{error:#}")),
    };

    let advice = match kind.trim_start_matches("urn:ietf:params:acme:error:") {
        "dns" => format!("Check that the DNS has an A or AAAA record for {domain}"),
        "connection" => format!(
            "Check that port 80 is open to the internet, and that all DNS records of {domain} \
             point to this hub"
        ),
        "unauthorized" | "incorrectResponse" | "tls" => format!(
            "Check that all DNS records of {domain} point to this hub, and that no other program \
             answers on port 80"
        ),
        "rateLimited" => "The authority's rate limit is reached. Check that no other program \
                          orders certificates for this domain"
            .to_owned(),
        "caa" => format!("Check that the DNS CAA records of {domain} allow this authority"),
        "rejectedIdentifier" => "Check that --domain is a public DNS name".to_owned(),
        _ => format!("Check that {directory} is up, and that this machine can reach it"),
    };
    let reason: String = reason.chars().take(MAX_REASON_CHARS).collect();
    format!(
        "cannot get a certificate for {domain}: {}. {advice}",
        escape_text(reason.trim_end_matches('.'))
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use instant_acme::Problem;

    #[test]
    fn only_a_refusal_abandons_a_finalized_order() {
        let response = |status| {
            Error::Api(Problem {
                r#type: None,
                detail: None,
                status: Some(status),
                subproblems: Vec::new(),
            })
        };
        assert!(is_refusal(&response(403)) && is_refusal(&response(429)));
        assert!(!is_refusal(&response(503)));
        assert!(!is_refusal(&Error::Other("connection reset".into())));
    }

    #[test]
    fn failure_names_what_to_check() {
        let config = AcmeConfig {
            domain: "hub.example.org".into(),
            directory: "https://ca.example/dir".into(),
        };
        for (kind, advice) in [
            ("dns", "AAAA record for hub.example.org"),
            ("connection", "port 80 is open"),
            ("unauthorized", "no other program answers"),
            ("rateLimited", "rate limit"),
            ("serverInternal", "https://ca.example/dir is up"),
        ] {
            let error = Error::Api(Problem {
                r#type: Some(format!("urn:ietf:params:acme:error:{kind}")),
                detail: Some(format!("why\x1b{}", "y".repeat(10_000))),
                status: None,
                subproblems: Vec::new(),
            });
            let text = explain(&error.into(), &config);
            assert!(text.contains(": why") && text.contains(advice), "{text}");
            assert!(text.len() < 1000 && !text.contains('\x1b'), "{text}");
        }
    }
}
