//! Tests of graceful shutdown: every in-flight response is delivered in full, even to a pipelining client.

use tokio::io::AsyncReadExt;

use super::express::{ALLOCATE, Raw, World, request, slots_of, until_in_flight};

/// An idle connection to the server of `world`.
async fn idle_connection(world: &World) -> Raw {
    let mut idle = Raw::connect(world.cluster.address(0)).await;
    idle.ask(&request(ALLOCATE, "", "{\"slots\":1}")).await;
    idle
}

/// Stops the server of `world` and waits until the connections have heard it.
async fn stop(world: &World, mut idle: Raw) {
    world.cluster.stop();
    assert_eq!(idle.stream.read(&mut [0]).await.unwrap(), 0, "an idle connection is closed at once");
}

#[tokio::test]
async fn a_server_that_stops_answers_what_it_has_and_closes() {
    let mut world = World::new("").await;
    let idle = idle_connection(&world).await;
    world.cluster.shared.hold(true);
    world.raw.send(&request(ALLOCATE, "", "{\"slots\":1}").repeat(2)).await;
    until_in_flight(&world.cluster, 2).await;
    stop(&world, idle).await;
    // An unread request must not reset the connection before the answers arrive.
    world.raw.send(&request(ALLOCATE, "", "{\"slots\":1}")).await;
    world.cluster.shared.hold(false);
    assert_eq!(slots_of(&world.raw.answer().await), Some(1));
    let last = world.raw.answer().await;
    assert!(last.headers.contains(&"connection: close".to_owned()), "{last:?}");
    assert_eq!(world.raw.stream.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn who_begins_to_send_on_when_the_server_stops_gets_the_answer_that_is_under_way() {
    let mut world = World::new("").await;
    let idle = idle_connection(&world).await;
    let one = request(ALLOCATE, "", "{\"slots\":1}");
    world.cluster.shared.hold(true);
    world.raw.send(&one).await;
    until_in_flight(&world.cluster, 1).await;
    stop(&world, idle).await;
    // More than the server has read when it answers.
    world.raw.send(&one.repeat(100)).await;
    world.cluster.shared.hold(false);
    assert_eq!(slots_of(&world.raw.answer().await), Some(1));
    assert_eq!(world.raw.stream.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn who_sends_on_behind_the_last_answer_of_a_server_that_stops_gets_the_whole_of_it() {
    let mut world = World::new("").await;
    world.cluster.api(0).register("tm-2", 1_000).await;
    let idle = idle_connection(&world).await;
    // The answer exceeds the socket's buffer while the client does not read.
    world.raw.send(&request(ALLOCATE, "", "{\"slots\":1000}")).await;
    world.raw.stream.readable().await.unwrap();
    stop(&world, idle).await;
    world.raw.send(&request(ALLOCATE, "", "{\"slots\":1}")).await;
    assert_eq!(slots_of(&world.raw.answer().await), Some(1_000));
}
