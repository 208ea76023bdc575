//! Tests of how the dashboard's files are served. `tests/system/ui` runs them in a browser.

use std::fs;
use std::path::Path;

use reqwest::Method;

use super::cluster::Cluster;

const SIZE_MAX: usize = 300_000;

#[tokio::test]
async fn every_replica_serves_every_file_of_the_dashboard() {
    let cluster = Cluster::start(2, Default::default()).await;
    let api = cluster.api(1);
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("crates/http");
    let mut size = 0;
    for folder in ["ui", "ui/views"] {
        for entry in fs::read_dir(root.join(folder)).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            let media_type = match name.rsplit('.').next() {
                Some("html") => "text/html",
                Some("css") => "text/css",
                Some("js") => "text/javascript",
                Some("svg") => "image/svg+xml",
                _ => continue,
            };
            let answer = api.get(&format!("/{folder}/{name}")).await.expect(200);
            assert_eq!(answer.text, fs::read_to_string(root.join(folder).join(&name)).unwrap(), "{name}");
            assert!(answer.header("content-type").starts_with(media_type), "{name}");
            assert_eq!(answer.header("slotkeeper-node"), "2");
            size += answer.text.len();
        }
    }
    assert!((1..=SIZE_MAX).contains(&size), "the dashboard has {size} bytes");
    for path in ["/ui/none.js", "/ui/tsconfig.json", "/ui/..%2fCargo.toml", "/ui/views/"] {
        assert_eq!(api.get(path).await.expect(404).code(), "not_found", "{path}");
    }
    assert_eq!(api.delete("/ui/").await.expect(405).code(), "method_not_allowed");
}

#[tokio::test]
async fn the_page_has_a_strict_policy_and_is_revalidated() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let page = api.get("/ui/").await.expect(200);
    let policy = page.header("content-security-policy");
    assert!(policy.starts_with("default-src 'none'; script-src 'self';") && !policy.contains("unsafe"));
    assert_eq!(page.header("x-content-type-options"), "nosniff");
    assert_eq!(page.header("cache-control"), "no-cache");
    let known = [("if-none-match", page.header("etag"))];
    let cached = api.call(Method::GET, "/ui/", &known, "").await.expect(304);
    assert_eq!(cached.header("content-security-policy"), policy);
    api.call(Method::GET, "/ui/app.js", &known, "").await.expect(200);
}

#[tokio::test]
async fn only_a_browser_is_sent_from_the_index_to_the_dashboard() {
    let cluster = Cluster::single().await;
    let api = cluster.api(0);
    let browser = [("accept", "text/html,application/xhtml+xml,*/*;q=0.8")];
    assert_eq!(api.call(Method::GET, "/", &browser, "").await.expect(303).header("location"), "/ui/");
    assert_eq!(api.get("/ui").await.expect(308).header("location"), "/ui/");
    let index = api.get("/").await.expect(200);
    assert_eq!(index.json()["name"], "slotkeeper");
    assert_eq!(index.header("vary"), "accept");
}
