//! The client, as in `docs/guides/frameworks.md`, `docs/reference/events.md` and `examples/client.rs`.

use slotkeeper::api::ProblemCode;
use slotkeeper::api::allocations::Release;
use slotkeeper::client::{ClientError, EventFilter};
use slotkeeper_client::Client;
use slotkeeper_client::api::allocations::SlotRequest;
use slotkeeper_client::api::jobs::PutJob;
use slotkeeper_testkit::dev;

/// Only compiled, because it would reach the cluster of the user who runs the tests.
#[expect(dead_code)]
async fn connect_to_the_current_context() -> Result<slotkeeper::client::Client, Box<dyn std::error::Error>> {
    Ok(slotkeeper::client::Client::connect("").await?)
}

#[tokio::test]
async fn a_program_takes_and_returns_slots_and_reads_their_events() -> Result<(), Box<dyn std::error::Error>>
{
    let (cluster, ready) = dev::start(&[]);
    let client = Client::connect(&dev::servers(&ready)).await?;

    client.put_job("demo", &PutJob::default()).await?;
    let granted = client.request_slots("demo", &SlotRequest::new(2)).await?;
    assert_eq!(granted.allocations.len(), 2);
    assert_ne!(granted.allocations[0].fencing_token, granted.allocations[1].fencing_token);
    assert_eq!(client.job("demo").await?.slots_allocated, 2);

    let mut filter = EventFilter::after_revision(granted.revision.0);
    filter.kinds = vec!["allocation_ended".to_owned()];
    let mut events = client.events(filter);
    for slot in granted.allocations {
        let released = client.release("demo", &Release { allocation_ids: vec![slot.allocation_id] }).await?;
        assert_eq!(released.released, [slot.allocation_id]);

        let event = events.next().await?.expect("the stream has no end");
        assert_eq!(event.allocation_id, Some(slot.allocation_id));
        assert_eq!(event.task_manager_id, Some(slot.task_manager_id));
        assert_eq!(event.reason.as_deref(), Some("released"));
    }

    drop(events);
    dev::end(cluster);
    Ok(())
}

#[tokio::test]
async fn a_job_is_read_with_its_name_and_a_missing_one_is_refused() -> Result<(), Box<dyn std::error::Error>>
{
    let (cluster, ready) = dev::start(&[]);
    let client = Client::connect(&dev::servers(&ready)).await?;

    client.put_job("demo", &PutJob { name: Some(Some("A demo".to_owned())), ..PutJob::default() }).await?;
    let job = client.job("demo").await?;
    // A cluster without tokens gives jobs no owner.
    assert_eq!((job.name.as_deref(), job.owner), (Some("A demo"), None));

    let error: ClientError = client.job("missing").await.unwrap_err();
    assert_eq!(error.code(), Some(ProblemCode::UnknownJob));

    dev::end(cluster);
    Ok(())
}
