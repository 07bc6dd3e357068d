//! Offers a service that doubles a number, and calls it from a second connection.

use futures::StreamExt;
use hubbub_client::{Client, Error, Requests};

fn main() -> Result<(), Error> {
    let server = std::env::var("HUBBUB_SERVER").unwrap_or_else(|_| "127.0.0.1:7411".into());

    async_std::task::block_on(async {
        let provider = Client::connect(&server).await?;
        let requests = provider.serve("double", "Doubles an integer").await?;
        async_std::task::spawn(async {
            if let Err(error) = handle_requests(requests).await {
                eprintln!("service failed: {error}");
            }
        });

        let caller = Client::connect(&server).await?;
        let response = caller.request("double", 21).await?;
        println!("2 * 21 = {response}");
        caller.close().await
    })
}

async fn handle_requests(mut requests: Requests) -> Result<(), Error> {
    while let Some(request) = requests.next().await {
        match serde_json::from_str::<i32>(request.data.get()) {
            Ok(number) => request.respond(2 * i64::from(number)).await?,
            Err(_) => request.fail("expected a 32-bit integer").await?,
        }
    }
    Ok(())
}
