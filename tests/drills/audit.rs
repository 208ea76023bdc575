//! What the audit log, the cursors and the data directory of a secured cluster show, and short ids.

use std::os::unix::fs::PermissionsExt as _;

use serde_json::{Value, json};

use super::secured::{ADMIN, Secured};

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_skips_routine_and_names_denied_callers() {
    let (mut secured, none) = (Secured::start().await, Value::Null);
    let warned = secured.command(ADMIN, "tokens create a --role tenant --queue a").output().unwrap();
    assert!(String::from_utf8_lossy(&warned.stderr).contains("there is no queue `a`"));
    let token = String::from_utf8(warned.stdout).unwrap().trim().to_owned();
    secured.run(ADMIN, "queues put a");
    secured.run(ADMIN, "jobs put theirs");
    secured.run(&token, "jobs put ours");
    assert_eq!(secured.json(&token, "GET /v1/jobs?limit=1", &none).await["next_cursor"], none);
    for _ in 0..3 {
        secured.run(&token, "elections campaign e --candidate one --lease 60s");
    }
    secured.status(0, ADMIN, "POST /v1/task-managers/w/usage", &none).await;
    for line in ["DELETE /v1/jobs/theirs", "DELETE /v1/jobs/absent"] {
        assert_eq!(secured.status(0, &token, line, &none).await, 404);
    }
    let id = secured.json(&token, "GET /v1/whoami", &none).await["token_id"].take();
    secured.run(ADMIN, &format!("tokens revoke {} --yes", &id.as_str().unwrap()[..6]));
    assert_eq!(secured.status(0, &token, "POST /v1/jobs/ours/allocations", &json!({"slots": 1})).await, 401);

    (0..3).for_each(|number| assert_eq!(secured.cluster.terminate(number), Some(0)));
    let read = |number| std::fs::read_to_string(secured.cluster.data_dir(number).join("audit.log")).unwrap();
    let audit = [0, 1, 2].map(read).concat();
    let outcomes = |path: &str| -> Vec<Value> {
        let lines = audit.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let own = lines.filter(|line| line["path"] == path && line["token_id"] == id);
        own.map(|line| line["outcome"].clone()).collect()
    };
    assert_eq!(outcomes("/v1/elections/e/campaign").len(), 1, "{audit}");
    assert_eq!(outcomes("/v1/jobs/theirs"), ["denied"]);
    assert_eq!(outcomes("/v1/jobs/absent"), ["refused"]);
    assert_eq!(outcomes("/v1/jobs/ours/allocations"), ["denied"]);
    assert!(!audit.contains("/usage"), "{audit}");
    for entry in std::fs::read_dir(secured.cluster.data_dir(0)).unwrap().map(Result::unwrap) {
        let is_private = entry.metadata().unwrap().permissions().mode() & 0o077 == 0;
        assert!(is_private || entry.file_name() == "lock", "{entry:?}");
    }
}
