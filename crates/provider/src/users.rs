//! Finds workers that would refuse to start on a cluster with tokens, because they cannot give each owner a
//! Unix user, and their configuration names no shared one.

use std::collections::BTreeMap;

/// What a provider knows of the options of its agents.
#[derive(Default)]
pub struct AgentOptions {
    /// By their keys in the agent's file.
    values: BTreeMap<String, String>,
    /// Whether a launcher of the agent's file leaves its user to the agent.
    has_launcher_in_file: bool,
}

impl AgentOptions {
    pub fn new<'a>(
        command: impl IntoIterator<Item = &'a str>,
        env: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let mut values = BTreeMap::new();
        for (name, value) in env {
            let key = name.strip_prefix("SLOTKEEPER_").map(|key| key.replace("AGENT_CONFIG", "CONFIG"));
            values.extend(key.map(|key| (key.to_lowercase(), value.to_owned())));
        }

        // A word can be a shell's whole script.
        let mut words = command.into_iter().flat_map(|word| word.split([' ', '\t', '\n', '='])).peekable();
        while let Some(word) = words.next() {
            if let Some(flag) = word.strip_prefix("--") {
                let value = words.next_if(|next| !next.starts_with("--")).unwrap_or("true");
                values.insert(flag.replace('-', "_"), value.to_owned());
            }
        }
        Self { values, has_launcher_in_file: false }
    }

    pub(crate) fn of_keys(command: &[String], env: &BTreeMap<String, String>) -> Self {
        let env = env.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        Self::new(command.iter().map(String::as_str), env)
    }

    /// Adds the file of `--config`, for agents that read it from this machine. They report its mistakes.
    #[must_use]
    pub fn with_local_file(mut self) -> Self {
        let text = self.values.get("config").and_then(|path| std::fs::read_to_string(path).ok());
        let file: toml::Table = text.and_then(|text| text.parse().ok()).unwrap_or_default();

        let launchers = file.get("launchers").and_then(toml::Value::as_table);
        self.has_launcher_in_file = launchers
            .into_iter()
            .flat_map(toml::Table::values)
            .any(|launcher| launcher.get("user").is_none() && launcher.get("as_owner").is_none());
        for (key, value) in file {
            let value =
                value.as_str().unwrap_or(if value.as_bool() == Some(false) { "false" } else { "true" });
            self.values.entry(key.replace('-', "_")).or_insert(value.to_owned());
        }
        self.values.remove("config");
        self
    }

    pub(crate) fn is_set(&self, key: &str) -> bool {
        let is_off =
            |value: &String| ["", "false", "no", "off", "0"].contains(&value.to_lowercase().as_str());
        self.values.get(key).is_some_and(|value| !is_off(value))
    }

    pub(crate) fn work_user(&self) -> Option<&str> {
        self.values.get("work_user").map(String::as_str).filter(|user| !user.is_empty())
    }

    /// Whether an agent that cannot switch users would refuse these options. A file on the worker's machine
    /// may name the user.
    pub fn lack_work_user(&self) -> bool {
        let runs_commands = self.is_set("allow_commands") && !self.is_set("as_owner");
        let has_launcher = runs_commands || self.is_set("flink_home") || self.has_launcher_in_file;
        has_launcher && !self.is_set("work_user") && !self.is_set("config")
    }

    /// As [`Self::lack_work_user`], in a container. Slotkeeper's image does not run as root, and `work_users`
    /// says that another image does.
    pub(crate) fn lack_work_user_in_image(&self) -> bool {
        self.lack_work_user() && !self.is_set("work_users")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_launcher_without_a_named_user_lacks_one() {
        for (command, variable, lacks) in [
            ("slotkeeper agent", ("SLOTKEEPER_SLOTS", "2"), false),
            ("slotkeeper agent", ("SLOTKEEPER_ALLOW_COMMANDS", "False"), false),
            ("slotkeeper agent", ("SLOTKEEPER_ALLOW_COMMANDS", "1"), true),
            ("exec slotkeeper agent --flink-home /opt/flink", ("A", "b"), true),
            ("agent --allow-commands --work-user=app", ("A", "b"), false),
            ("agent --allow-commands", ("SLOTKEEPER_WORK_USER", "10001:10001"), false),
            ("agent --allow-commands", ("SLOTKEEPER_WORK_USER", ""), true),
            ("agent --allow-commands", ("SLOTKEEPER_AGENT_CONFIG", "/etc/agent.toml"), false),
        ] {
            assert_eq!(
                AgentOptions::new([command], [variable]).lack_work_user(),
                lacks,
                "{command} {variable:?}"
            );
        }
    }

    #[test]
    fn a_file_on_this_machine_counts() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("agent.toml");
        for (text, lacks) in [
            ("[launchers.a]\ncommand = ['true']", true),
            ("allow_commands = true", true),
            ("allow_commands = false", false),
            ("[launchers.a]\ncommand = ['true']\nuser = 'app'", false),
            ("work_user = 'app'\n[launchers.a]\ncommand = ['true']", false),
        ] {
            std::fs::write(&path, text).unwrap();
            let options = AgentOptions::new(["--config", path.to_str().unwrap()], []).with_local_file();
            assert_eq!(options.lack_work_user(), lacks, "{text}");
            assert_eq!(options.work_user(), text.starts_with("work_user").then_some("app"), "{text}");
        }
    }
}
