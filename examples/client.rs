//! Takes and returns a slot again and again, also while the cluster changes its leader.
//!
//! `cargo run --example client -- 127.0.0.1:7400 20`

use slotkeeper::api::allocations::{Release, SlotRequest};
use slotkeeper::api::jobs::PutJob;
use slotkeeper::client::Client;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let client = Client::connect(&arguments.next().unwrap_or_else(|| "127.0.0.1:7400".to_owned())).await?;
    let rounds: u32 = arguments.next().map_or(Ok(20), |count| count.parse())?;
    client.put_job("example", &PutJob::default()).await?;
    for _ in 0..rounds {
        // The client retries with the same idempotency key, so a fail-over grants no second slot.
        for slot in client.request_slots("example", &SlotRequest::new(1)).await?.allocations {
            println!("{} {}", slot.task_manager_id, slot.fencing_token);
            client.release("example", &Release { allocation_ids: vec![slot.allocation_id] }).await?;
        }
    }
    Ok(())
}
