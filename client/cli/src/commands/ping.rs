//! `hubbub ping`: measures the round-trip time to the hub.

use hubbub_client::reply::PongReply;
use hubbub_console::connect::{Globals, OnDisconnect};
use hubbub_console::exit::Failure;
use hubbub_console::ping::PingArgs;
use hubbub_shared::Rfc3339;
use hubbub_shared::encoding::escape::escape_text;
use serde_json::json;

/// Runs `hubbub ping`.
pub(crate) async fn run(globals: &Globals, args: &PingArgs) -> Result<(), Failure> {
    let client = globals.connect(OnDisconnect::Exit).await?;
    let server = client.server_info().server;
    let ping = async || {
        let pong: PongReply = client.command("ping", ()).await?;
        Ok((
            escape_text(&server),
            json!({ "server": server, "server_time": Rfc3339::new(pong.server_time).as_str() }),
        ))
    };
    args.measure(globals.json, ping).await?;
    let _ = client.close().await;
    Ok(())
}
