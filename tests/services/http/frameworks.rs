//! What a framework relies on: takeovers, and declarations that name the slots to release.

use serde_json::{Value, json};

use super::api::{Answered, Api};
use super::cluster::Cluster;

async fn start() -> (Cluster, Api) {
    let (cluster, api) = super::elections::start().await;
    (cluster, api)
}

async fn held(api: &Api) -> Vec<Value> {
    let listed = api.get("/v1/jobs/job/allocations").await.expect(200).json();
    listed["items"].as_array().unwrap().iter().map(|slot| slot["allocation_id"].clone()).collect()
}

async fn declare(api: &Api, version: u64, desired: u32, release: &[&Value]) -> Answered {
    let requirements = json!([{"name": "workers", "desired": desired}]);
    let body = json!({"version": version, "requirements": requirements, "release": release});
    api.put("/v1/jobs/job/requirements", body).await
}

#[tokio::test]
async fn a_takeover_needs_a_master_and_the_present_term() {
    let (_cluster, api) = start().await;
    api.put("/v1/jobs/job", json!({"priority": 9})).await.expect(201);
    let won = api.post("/v1/elections/e/campaign", json!({"candidate": "a", "lease": "10m"})).await;
    let term = won.expect(200).json()["term"].as_u64().unwrap();
    let take_over = async |query: String, body: Value| api.put(&format!("/v1/jobs/job?{query}"), body).await;
    let master = json!({"job_master_id": "a"});

    let stale = take_over(format!("election=e&term={}", term - 1), master.clone()).await;
    assert_eq!(stale.expect(409).code(), "stale_term");
    take_over("election=e".to_owned(), master.clone()).await.expect(400);
    take_over(format!("term={term}"), master.clone()).await.expect(400);
    take_over(format!("election=e&term={term}"), json!({})).await.expect(400);

    let job = take_over(format!("election=e&term={term}"), master).await.expect(200).json();
    assert_eq!((&job["job_master_id"], &job["priority"]), (&json!("a"), &json!(9)));
}

#[tokio::test]
async fn a_declaration_gives_back_the_named_slot_and_a_refused_one_gives_back_none() {
    let (_cluster, api) = start().await;
    api.register("tm", 4).await;
    api.job("job").await;
    api.job("other").await;
    let foreign = api.allocate("other", 1).await[0]["allocation_id"].clone();
    declare(&api, 2, 3, &[]).await.expect(200);
    while held(&api).await.len() < 3 {
        tokio::task::yield_now().await;
    }
    let before = held(&api).await;

    declare(&api, 1, 2, &[&before[0]]).await.expect(409);
    declare(&api, 3, 2, &[&before[0], &foreign]).await.expect(400);
    assert_eq!(held(&api).await, before);

    for _repetition in 0..2 {
        let answer = declare(&api, 3, 2, &[&before[0]]).await.expect(200).json();
        assert_eq!(answer["requirements"][0]["pending"], 0);
        assert_eq!(held(&api).await, before[1..]);
    }
}
