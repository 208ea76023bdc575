//! The fields of a `FlinkDeployment`. Each one that is used is taken out, so that the rest can be named.

use serde_json::{Value, json};

use super::Converted;
use super::options::{self, Kind};
use crate::flink::cluster::ClusterName;
use crate::flink::tree::{BadOption, Tree};
use crate::flink::unsupported::check_variable;

const MAIN_CONTAINER: &str = "flink-main-container";

/// Fields below `spec`, each with the file's key. A later one wins, so a request goes before a limit.
const FIELDS: [(&str, &str, Kind); 15] = [
    ("job.entryClass", "class", Kind::Text),
    ("job.parallelism", "parallelism", Kind::Count),
    ("job.upgradeMode", "upgrade", Kind::Word(&["stateless", "savepoint", "last_state"])),
    ("job.initialSavepointPath", "from_savepoint", Kind::Text),
    ("job.allowNonRestoredState", "config.execution.state-recovery.ignore-unclaimed-state", Kind::Truth),
    ("jobManager.replicas", "jobmanagers", Kind::Count),
    ("jobManager.resource.cpu", "jobmanager_cpu", Kind::Cores),
    ("jobManager.resources.limits.cpu", "jobmanager_cpu", Kind::Cores),
    ("jobManager.resources.requests.cpu", "jobmanager_cpu", Kind::Cores),
    ("jobManager.resource.memory", "jobmanager_memory", Kind::Memory),
    ("jobManager.resources.limits.memory", "jobmanager_memory", Kind::Memory),
    ("jobManager.resources.requests.memory", "jobmanager_memory", Kind::Memory),
    ("taskManager.resource.memory", "taskmanager_memory", Kind::Memory),
    ("taskManager.resources.limits.memory", "taskmanager_memory", Kind::Memory),
    ("taskManager.resources.requests.memory", "taskmanager_memory", Kind::Memory),
];

/// The pod templates, each with the start of the file's keys for its variables.
const TEMPLATES: [(&str, &str); 3] = [
    ("podTemplate", "env."),
    ("jobManager.podTemplate", "config.containerized.master.env."),
    ("taskManager.podTemplate", "config.containerized.taskmanager.env."),
];

/// What to do in the place of a field whose path contains the text. The first match counts.
const ADVICE: [(&str, &str); 15] = [
    (".valueFrom", "give a secret to the agents' launcher, with `env_files`"),
    (".envFrom", "give a secret to the agents' launcher, with `env_files`"),
    (".nodeSelector", "`placement` takes the labels of agents"),
    (".affinity", "`placement` has labels and `spread`"),
    (".topologySpreadConstraints", "`placement.spread` takes one label, for both roles"),
    (".podTemplate", "the processes run on the agents' machines, not in pods"),
    ("spec.image", "the agents' Flink installation runs the job"),
    ("spec.flinkVersion", "`flink_version` takes a full version, such as 2.4.0, if the agents offer several"),
    ("metadata.namespace", "`queue` separates teams"),
    ("spec.ingress", "`slotkeeper flink ui` opens the web UI"),
    ("spec.logConfiguration", "the agents' Flink installation configures the logs"),
    (".cpu", "a TaskManager gets one core for each slot"),
    (".restartNonce", "use `flink restart`"),
    (".savepointTriggerNonce", "use `flink savepoint`"),
    (".savepointRedeployNonce", "use `flink apply --from`"),
];

/// Where a resource describes an application, if it does.
pub(super) fn spec_path(resource: &Tree) -> Option<&'static str> {
    let path = match resource.get("kind")?.text()? {
        "FlinkDeployment" => "spec",
        "FlinkBlueGreenDeployment" => "spec.template.spec",
        _ => return None,
    };
    matches!(resource.get(path)?.get("job")?, Tree::Map(_)).then_some(path)
}

/// The error is a sentence for the user.
pub(super) fn convert(mut resource: Tree) -> Result<Converted, String> {
    let path = spec_path(&resource).unwrap_or("spec");
    let mut reader = Reader { spec: resource.take(path), path, converted: Converted::default() };
    let name = resource.take("metadata.name");
    let name = ClusterName::parse(name.text().unwrap_or_default())
        .map_err(|problem| format!("`metadata.name`: {problem}"))?;
    reader.converted.set("name", json!(name));
    // The operator's default differs from that of the file.
    reader.converted.set("upgrade", json!("stateless"));
    reader.options()?;
    reader.program()?;
    reader.fields()?;
    TEMPLATES.into_iter().for_each(|(template, prefix)| reader.variables(template, prefix));

    let Reader { mut spec, mut converted, .. } = reader;
    super::placement::convert(&mut spec, &mut converted);
    if path != "spec" {
        converted.lacks("kind: FlinkBlueGreenDeployment", "an upgrade stops the old job first");
    }
    if !converted.keys.contains_key("storage_dir") {
        converted.notes.push("add `storage_dir`, unless the agents' Flink names a directory".to_owned());
    }
    // The cluster has written these, or they only name the format.
    for own in ["apiVersion", "kind", "status"] {
        resource.take(own);
    }
    name_rest(&resource, "", &mut converted);
    name_rest(&spec, path, &mut converted);
    Ok(converted)
}

struct Reader {
    spec: Tree,
    /// The path of `spec` in the manifest.
    path: &'static str,
    converted: Converted,
}

impl Reader {
    fn invalid(&self, field: &str, problem: &str) -> String {
        format!("`{}.{field}`: {problem}", self.path)
    }

    /// `None` if the field is absent.
    fn take(&mut self, field: &str, kind: Kind) -> Result<Option<Value>, String> {
        let given = self.spec.take(field);
        if given == Tree::Null {
            return Ok(None);
        }
        let text = given.text().ok_or_else(|| self.invalid(field, "expected one value"))?;
        kind.read(text).map(Some).ok_or_else(|| self.invalid(field, &format!("`{text}` is no valid value")))
    }

    fn options(&mut self) -> Result<(), String> {
        let options = self.spec.take("flinkConfiguration").options().map_err(|BadOption(key, problem)| {
            self.invalid(format!("flinkConfiguration.{key}").trim_end_matches('.'), problem)
        })?;
        options::convert(options, &format!("{}.flinkConfiguration", self.path), &mut self.converted);
        Ok(())
    }

    fn program(&mut self) -> Result<(), String> {
        let jar = self.spec.take("job.jarURI");
        let jar = jar.text().ok_or_else(|| self.invalid("job.jarURI", "missing; the file needs a `jar`"))?;
        if let Some(path) = jar.strip_prefix("local://") {
            self.converted.set("jar", json!(format!("file://{path}")));
            let advice = "put it at this path on every agent, or give `jar` the path of a local file";
            self.converted.notes.push(format!("`{}.job.jarURI` is inside the image: {advice}", self.path));
        } else {
            self.converted.set("jar", json!(jar));
        }
        let arguments = match self.spec.take("job.args") {
            Tree::Null => return Ok(()),
            Tree::List(items) => items.iter().map(|item| item.text().map(Value::from)).collect(),
            _ => None,
        };
        let arguments = arguments.ok_or_else(|| self.invalid("job.args", "expected a list of texts"))?;
        self.converted.set("args", arguments);
        Ok(())
    }

    fn fields(&mut self) -> Result<(), String> {
        for (field, key, kind) in FIELDS {
            // The operator prints 0 for a parallelism that is not set.
            if field == "job.parallelism" && self.spec.get(field).and_then(Tree::text) == Some("0") {
                self.spec.take(field);
            }
            if let Some(value) = self.take(field, kind)? {
                self.converted.set(key, value);
            }
        }
        if let Some(state) = self.take("job.state", Kind::Word(&["running", "suspended"]))? {
            self.converted.set("suspended", json!(state == "suspended"));
        }
        let number =
            |converted: &Converted, key| converted.keys.get(key).and_then(Value::as_u64).unwrap_or(1);
        // The operator lets the number of TaskManagers go before the job's parallelism.
        if let Some(replicas) =
            self.take("taskManager.replicas", Kind::Count)?.and_then(|count| count.as_u64())
        {
            self.converted.set("parallelism", json!(replicas * number(&self.converted, "slots")));
        }
        if number(&self.converted, "jobmanagers") > 2 {
            self.converted.set("jobmanagers", json!(2));
            self.converted.notes.push(format!("`{}.jobManager.replicas` becomes 2, the most", self.path));
        }
        Ok(())
    }

    /// Takes the main container's variables that have a plain value.
    fn variables(&mut self, template: &str, prefix: &str) {
        let Some(Tree::List(containers)) = self.spec.get_mut(&format!("{template}.spec.containers")) else {
            return;
        };
        for container in containers.iter_mut().filter(|container| name_of(container) == Some(MAIN_CONTAINER))
        {
            let Some(Tree::List(variables)) = container.get_mut("env") else { continue };
            variables.retain(|variable| {
                let name = name_of(variable).filter(|name| check_variable(name).is_ok());
                let Some((name, value)) = name.zip(variable.get("value").and_then(Tree::text)) else {
                    return true;
                };
                self.converted.set(&format!("{prefix}{name}"), json!(value));
                false
            });
        }
    }
}

fn name_of(item: &Tree) -> Option<&str> {
    item.get("name")?.text()
}

/// Names what is left. Of the lists, only those that may have lost a part are entered.
fn name_rest(tree: &Tree, path: &str, converted: &mut Converted) {
    let was_read = path.ends_with(".containers") || path.ends_with(&format!("[{MAIN_CONTAINER}].env"));
    let is_other_container = path.ends_with(']') && !path.contains(MAIN_CONTAINER);
    match tree {
        Tree::Null => {}
        Tree::Map(members) if !is_other_container && !path.ends_with(".valueFrom") => {
            let is_item = path.ends_with(']') && (members.len() > 1 || !path.contains("].env["));
            for (key, member) in members.iter().filter(|(key, _)| !is_item || *key != "name") {
                name_rest(member, format!("{path}.{key}").trim_start_matches('.'), converted);
            }
        }
        Tree::List(items) if was_read => {
            for item in items {
                name_rest(item, &format!("{path}[{}]", name_of(item).unwrap_or_default()), converted);
            }
        }
        _ => {
            let advice = ADVICE.iter().find(|(part, _)| path.contains(part));
            converted.lacks(path, advice.map_or("", |(_, advice)| advice));
        }
    }
}
