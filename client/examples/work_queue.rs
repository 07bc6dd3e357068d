//! Publishes three jobs to a work queue and processes them. One job fails once and is redelivered.

use futures::StreamExt;
use hubbub_client::{Client, ConsumerConfig, Delivery, Error};
use std::time::Duration;

const IMAGES: [&str; 3] = ["1.png", "2.png", "3.png"];
const RETRY_DELAY: Duration = Duration::from_millis(100);

fn main() -> Result<(), Error> {
    let server = std::env::var("HUBBUB_SERVER").unwrap_or_else(|_| "127.0.0.1:7411".into());

    async_std::task::block_on(async {
        // Subscribe first, because a new group receives only messages published after its creation.
        let worker = Client::connect(&server).await?;
        let mut jobs = worker
            .subscribe_jobs("resizers", ["images"], ConsumerConfig::default())
            .await?;

        let producer = Client::connect(&server).await?;
        for image in IMAGES {
            producer.publish("images", image).await?;
        }
        producer.close().await?;

        let mut completed = 0;
        while let Some(delivery) = jobs.next().await {
            let Delivery::Message(job) = delivery else {
                continue;
            };

            // Simulate a temporary failure.
            if job.data.get().contains("2.png") && job.attempt == 1 {
                worker.nack(&job, RETRY_DELAY).await?;
                continue;
            }

            println!("resized {} on attempt {}", job.data, job.attempt);
            worker.ack(&job).await?;
            completed += 1;
            if completed == IMAGES.len() {
                break;
            }
        }
        worker.close().await
    })
}
