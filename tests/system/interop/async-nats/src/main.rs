//! Takes the official Rust client of NATS through the scenario of
//! `tests/e2e/brokers/libraries.rs`, and prints one line per step.
//!
//! Usage: `tour_nats CERTIFICATE PORT`

#![allow(clippy::unwrap_used)]

use async_nats::service::ServiceExt;
use async_nats::{ConnectErrorKind, ConnectOptions, Event, HeaderMap};
use futures::StreamExt;
use hubbub_workspace_hack as _;

#[tokio::main]
async fn main() {
    let mut args = std::env::args().skip(1);
    let certificate = args.next().expect("the certificate's path");
    let url = format!("tls://localhost:{}", args.next().expect("the port"));

    let login = |password: &str| {
        ConnectOptions::with_user_and_password("ann".into(), password.into())
            .add_root_certificates((&certificate).into())
    };
    assert_eq!(
        login("wrong").connect(&url).await.unwrap_err().kind(),
        ConnectErrorKind::AuthorizationViolation
    );
    println!("wrong password");

    let (event_sender, mut events) = futures::channel::mpsc::unbounded();
    let options = login("correct-horse").event_callback(move |event| {
        let _ = event_sender.unbounded_send(event);
        async {}
    });
    let client = options.connect(&url).await.unwrap();
    client.publish("secret", "".into()).await.unwrap();
    while !events.next().await.unwrap().to_string().contains("secret") {}
    println!("denied");

    let mut subs = [
        client.subscribe("team.*").await.unwrap(),
        client.queue_subscribe("team.t", "g".into()).await.unwrap(),
    ];
    let mut headers = HeaderMap::new();
    headers.insert("unit", "C");
    client
        .publish_with_headers("team.t", headers, "21".into())
        .await
        .unwrap();
    for sub in &mut subs {
        let message = sub.next().await.unwrap();
        println!(
            "{} {} {}",
            message.subject,
            message.payload.escape_ascii(),
            message.headers.unwrap().get("unit").unwrap()
        );
    }

    let service = client
        .service_builder()
        .start("twice", "1.0.0")
        .await
        .unwrap();
    tokio::spawn(
        service
            .endpoint("team.do.twice")
            .await
            .unwrap()
            .for_each(|request| async move {
                request
                    .respond(Ok(request.message.payload.repeat(2).into()))
                    .await
                    .unwrap();
            }),
    );
    let call =
        async |subject: &'static str| client.request(subject, "hi".into()).await.unwrap().payload;
    for subject in ["team.do.twice", "upper"] {
        let response = call(subject).await;
        println!("{}", String::from_utf8_lossy(&response));
    }
    let stats: async_nats::service::Stats =
        serde_json::from_slice(&call("$SRV.STATS.upper").await).unwrap();
    let info: async_nats::service::Info =
        serde_json::from_slice(&call("$SRV.INFO.upper").await).unwrap();
    assert_eq!(
        (stats.endpoints[0].requests, &*info.endpoints[0].subject),
        (1, "upper")
    );

    println!("call");
    println!("kill");
    while events.next().await != Some(Event::Connected) {}
    call("upper").await;
    println!("moved");
    let message = subs[0].next().await.unwrap();
    println!("{}", String::from_utf8_lossy(&message.payload));
}
