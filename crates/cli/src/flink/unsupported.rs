//! Warns about the Flink options that have no effect on Slotkeeper.

use std::collections::BTreeSet;

/// Patterns of keys, each with the reason. A `*` stands for any text, and the first match counts.
const IGNORED: &[(&[&str], &str)] = &[
    (
        &["job.autoscaler.*", "kubernetes.operator.job.autoscaler.*"],
        "use `autoscale` in the file of `flink apply`",
    ),
    (&["kubernetes.operator.*"], "the file of `flink apply` has the keys for upgrades and savepoints"),
    (
        &["kubernetes.*", "yarn.*", "external-resource.*.config-key", "env.ssh.opts", "env.pid.dir"],
        "Slotkeeper's agents start the processes",
    ),
    (
        &["high-availability", "high-availability.zookeeper.*", "high-availability.kubernetes.*"],
        "Slotkeeper provides the high availability",
    ),
    (&["env.log.dir", "env.stdout-err.redirect-to-file"], "the agent keeps the output and the log"),
    (&["rest.port"], "each JobManager takes a free port of `rest.bind-port`"),
    (&["taskmanager.compute.numa"], "the agent does not bind processes to NUMA nodes"),
    (&["user.artifacts.base-dir"], "each JobManager fetches into its own scratch directory"),
    (&["pipeline.jars"], "use `user.artifacts.artifact-list`, or `jars` in the file of `flink apply`"),
    (
        &["containerized.*.env.ENABLE_BUILT_IN_PLUGINS", "containerized.*.env.FLINK_PROPERTIES"],
        "only Flink's Docker image reads such a variable; change the agents' Flink installation",
    ),
    (
        &[
            "containerized.master.env.SLOTKEEPER_*",
            "containerized.taskmanager.env.SLOTKEEPER_*",
            "containerized.*.env.CLASSPATH",
            "containerized.*.env.CUDA_VISIBLE_DEVICES",
        ],
        "only the agent sets such a variable",
    ),
];

/// One sentence for each reason, which names its keys.
pub(super) fn warnings<'a>(keys: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let mut left: BTreeSet<&str> = keys.into_iter().collect();
    let mut sentences = Vec::new();
    for (patterns, reason) in IGNORED {
        let ignored = left.extract_if(.., |key| patterns.iter().any(|pattern| matches(pattern, key)));
        let names: Vec<String> = ignored.map(|key| format!("`{}`", key.escape_debug())).collect();
        if !names.is_empty() {
            let verb = if names.len() == 1 { "has" } else { "have" };
            sentences.push(format!("{} {verb} no effect: {reason}", names.join(", ")));
        }
    }
    for key in left {
        let variable = key.strip_prefix("containerized.").and_then(|rest| rest.split_once(".env."));
        if let Some(Err(reason)) = variable.map(|(_, name)| check_variable(name)) {
            sentences.push(format!("`{}` has no effect: {reason}", key.escape_debug()));
        }
    }
    sentences
}

/// Why an option has no effect, if it has none.
pub(super) fn reason(key: &str) -> Option<&'static str> {
    let found = IGNORED.iter().find(|(patterns, _)| patterns.iter().any(|pattern| matches(pattern, key)));
    found.map(|(_, reason)| *reason)
}

pub(super) fn check_variable(name: &str) -> Result<(), &'static str> {
    if slotkeeper_base::shell::is_name(name) {
        return Ok(());
    }
    Err("a variable's name has letters, digits and `_`, and no digit first")
}

fn matches(pattern: &str, key: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => key.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => key == pattern,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_ignored_option_is_named_once_with_its_reason() {
        assert!(warnings(["containerized.master.env.a.b"])[0].contains("a variable's name"));
        let autoscaler = "kubernetes.operator.job.autoscaler.enabled";
        assert_eq!(
            warnings(["yarn.tags", autoscaler, "external-resource.gpu.yarn.config-key", "yarn.tags"]),
            [
                "`kubernetes.operator.job.autoscaler.enabled` has no effect: \
                 use `autoscale` in the file of `flink apply`",
                "`external-resource.gpu.yarn.config-key`, `yarn.tags` have no effect: \
                 Slotkeeper's agents start the processes",
            ]
        );
    }

    #[test]
    fn an_option_that_works_gets_no_warning() {
        let keys = [
            "high-availability.storageDir",
            "env.yarn.conf.dir",
            "external-resource.gpu.amount",
            "containerized.master.env.HADOOP_CLASSPATH",
        ];
        assert_eq!(warnings(keys), Vec::<String>::new());
    }
}
