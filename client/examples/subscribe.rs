//! Prints the messages of the channel `ops`.

use futures::StreamExt;
use hubbub_client::{Client, Delivery, Error};

fn main() -> Result<(), Error> {
    let server = std::env::var("HUBBUB_SERVER").unwrap_or_else(|_| "127.0.0.1:7411".into());

    async_std::task::block_on(async {
        let client = Client::connect(&server).await?;
        let mut subscription = client.subscribe(["ops"]).await?;

        while let Some(delivery) = subscription.next().await {
            match delivery {
                Delivery::Message(message) => println!("{}: {}", message.from, message.data),
                Delivery::Gap(gap) => eprintln!("missed {} messages", gap.missed),
                Delivery::Disconnected => eprintln!("disconnected"),
                Delivery::Reconnected => eprintln!("reconnected"),
            }
        }
        Ok(())
    })
}
