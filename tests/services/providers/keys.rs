//! The keys of each kind. These tests have no runtime, which a factory must not need.

use std::fs;

use slotkeeper::provider::Kinds;

use super::bench::assert_mentions;

const SECRET: &str = "do-not-show-this-secret";

fn create(kind: &str, keys: &str) -> Result<(), String> {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("secret", SECRET),
        ("short", "short"),
        ("cut-off", "-----BEGIN CERTIFICATE-----\nAAAA\n"),
        ("broken", &format!("users: [{{name: a, user: {{token: {SECRET}}}")),
        ("pod", "spec: {containers: [{name: worker, image: a}]}"),
        ("deployment", "kind: Deployment"),
        ("odd-pod", "spec: {containers: 3}"),
        ("odd-limits", "spec: {containers: [{name: worker, image: a, resources: {limits: 3}}]}"),
    ] {
        fs::write(folder.path().join(name), text).unwrap();
    }
    fs::File::create(folder.path().join("large")).unwrap().set_len(2 << 20).unwrap();
    let keys = keys.replace("DIR", folder.path().to_str().unwrap()).replace("; ", "\n");
    Kinds::default().create(kind, keys.parse().unwrap()).map(drop).map_err(|error| error.0)
}

#[test]
fn each_kind_takes_its_fewest_keys_and_refuses_an_unknown_one() {
    for (kind, keys) in [
        ("process", "work_dir = 'DIR'"),
        ("docker", "image = 'a'; host = 'unix://DIR/socket'"),
        ("kubernetes", "image = 'a'"),
        ("kubernetes", "pod_template = 'DIR/pod'"),
        ("yarn", "urls = ['http://localhost']; user = 'a'"),
        ("yarn-master", "name = 'a'; secret_file = 'DIR/secret'"),
        ("webhook", "url = 'http://localhost'; secret_file = 'DIR/secret'"),
    ] {
        assert_eq!(create(kind, keys), Ok(()), "{kind}");
        assert_mentions(
            create(kind, &format!("{keys}; colour = 1")).unwrap_err(),
            &["unknown field `colour`"],
        );
    }
}

#[test]
fn a_bad_key_is_named_and_no_credential_is_shown() {
    let with_password = format!("url = 'http://a:{SECRET}@localhost'; secret_file = 'DIR/secret'");
    for (kind, keys, cause) in [
        ("cloud", "", "docker, kubernetes, process, webhook, yarn"),
        ("process", "command = []", "`command`"),
        ("process", "command = 'sh'", "`command`"),
        ("process", "env = {'A=B' = 'c'}", "\"A=B\""),
        ("docker", "", "`image`"),
        ("docker", "image = 'a'; host = 'tcp://localhost'", "unix://"),
        ("kubernetes", "", "`image` is needed"),
        ("kubernetes", "image = 'a'; namespace = 'a/b'", "`namespace`"),
        ("kubernetes", "image = 'a'; context = 'a'", "needs `kubeconfig`"),
        ("kubernetes", "image = 'a'; kubeconfig = 'DIR/none'", "No such file"),
        ("kubernetes", "image = 'a'; kubeconfig = 'DIR/broken'", "not a valid kubeconfig"),
        ("kubernetes", "pod_template = 'DIR/broken'", "not YAML"),
        ("kubernetes", "pod_template = 'DIR/large'", "1 MiB"),
        ("kubernetes", "pod_template = 'DIR/deployment'", "must be Pod"),
        ("kubernetes", "pod_template = 'DIR/odd-pod'", "spec.containers"),
        ("kubernetes", "pod_template = 'DIR/odd-limits'", "resources.limits"),
        ("yarn", "urls = []; user = 'a'", "`urls`"),
        ("yarn", "urls = ['localhost:8088']; user = 'a'", "http://"),
        ("yarn-master", "name = 'A'; secret_file = 'DIR/secret'", "`name`"),
        ("yarn-master", "name = 'a'; secret_file = 'DIR/short'", "16 bytes"),
        ("webhook", &with_password, "password"),
        ("webhook", "url = 'http://localhost'; secret_file = 'DIR/short'", "16 bytes"),
        (
            "webhook",
            "url = 'https://localhost'; secret_file = 'DIR/secret'; ca_file = 'DIR/cut-off'",
            "invalid certificate encoding",
        ),
        (
            "webhook",
            "url = 'https://localhost'; secret_file = 'DIR/secret'; ca_file = 'DIR/secret'",
            "`ca_file`",
        ),
    ] {
        let error = create(kind, keys).expect_err(keys);
        assert_mentions(&error, &[cause]);
        assert!(!error.contains(SECRET), "{error}");
    }
}
