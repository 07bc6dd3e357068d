//! Publishes a notification to the channel `ops`.

use hubbub_client::{Client, Error};

fn main() -> Result<(), Error> {
    let server = std::env::var("HUBBUB_SERVER").unwrap_or_else(|_| "127.0.0.1:7411".into());

    async_std::task::block_on(async {
        let client = Client::connect(&server).await?;
        let receipt = client
            .publish_with("ops", "Build 512 failed")
            .header("title", "CI")
            .header("priority", "high")
            .send()
            .await?;
        println!("published {}", receipt.id);
        client.close().await
    })
}
