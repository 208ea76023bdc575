//! How one launcher reaches a registry: its login, its CAs, and whether plain HTTP will do.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use serde::Deserialize;
use slotkeeper_api::workload::images::{DOCKER_HUB, ImageName};
use slotkeeper_base::files::read_text;
use slotkeeper_base::sockets::is_loopback;

use crate::launch::Launcher;

/// It has no `Debug`, because it holds a password.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::launch) struct Access {
    /// The user and the password.
    pub(super) login: Option<(String, String)>,
    pub(super) ca_pem: Option<Vec<u8>>,
    pub(super) allows_plain_http: bool,
}

/// The file of `docker login` and `podman login`.
#[derive(Deserialize)]
struct AuthFile {
    #[serde(default)]
    auths: BTreeMap<String, Login>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Login {
    auth: String,
    username: String,
    password: String,
    /// Azure's registry takes it as the password.
    identitytoken: String,
}

impl Login {
    fn pair(&self) -> Option<(String, String)> {
        if !self.password.is_empty() {
            return Some((self.username.clone(), self.password.clone()));
        }
        let text =
            String::from_utf8(base64::engine::general_purpose::STANDARD.decode(&self.auth).ok()?).ok()?;
        let (user, password) = text.split_once(':')?;
        Some((
            user.to_owned(),
            if password.is_empty() { self.identitytoken.clone() } else { password.to_owned() },
        ))
    }
}

/// A key names a registry, perhaps as a URL, or a folder of repositories.
fn scope(key: &str) -> String {
    let key = match key.split_once("://") {
        Some((_, rest)) => rest.split('/').next().unwrap_or(rest),
        None => key.trim_end_matches('/'),
    };
    let is_hub = ["index.docker.io", "registry-1.docker.io"].contains(&key);
    format!("{}/", if is_hub { DOCKER_HUB } else { key })
}

/// No message has any of the file's content.
fn login(path: &Path, image: Option<&ImageName>) -> Result<Option<(String, String)>, String> {
    let text = read_text(path).map_err(|error| error.to_string())?;
    let file: AuthFile = serde_json::from_str(&text)
        .map_err(|error| format!("line {}: it is not the JSON that `docker login` writes", error.line()))?;

    // Of several keys for a registry the shortest wins. Docker's browser login adds longer ones for other
    // tokens.
    let mut entries: Vec<_> = file.auths.iter().collect();
    entries.sort_by_key(|(key, _)| std::cmp::Reverse(key.len()));
    let logins = entries.into_iter().filter_map(|(key, login)| Some((scope(key), login.pair()?)));
    let logins: BTreeMap<_, _> = logins.collect();
    if logins.is_empty() {
        return Err("it has no password in `auths`; credential helpers are not supported".to_owned());
    }
    let name = image.map(|image| format!("{}/{}/", image.registry, image.repository)).unwrap_or_default();
    // The last match is the longest.
    Ok(logins.into_iter().rfind(|(scope, _)| name.starts_with(scope)).map(|(_, login)| login))
}

impl Access {
    /// Reads the launcher's files, so that a new password needs no restart. Without `image`, only checks.
    pub(in crate::launch) fn of(launcher: &Launcher, image: Option<&ImageName>) -> Result<Self, String> {
        let at =
            |key: &str, path: &Path, problem: String| format!("`{key}`: `{}`: {problem}", path.display());
        let mut access = Self::default();
        if let Some(path) = &launcher.registry_auth_file {
            access.login = login(path, image).map_err(|problem| at("registry_auth_file", path, problem))?;
        }
        if let Some(path) = &launcher.registry_ca_file {
            let pem = std::fs::read(path).map_err(|error| at("registry_ca_file", path, error.to_string()))?;
            if super::registry::certificates(&pem).is_empty() {
                return Err(at("registry_ca_file", path, "it has no certificate as PEM".to_owned()));
            }
            access.ca_pem = Some(pem);
        }
        access.allows_plain_http = image.is_some_and(|image| {
            is_loopback(&image.registry) || launcher.insecure_registries.contains(&image.registry)
        });
        Ok(access)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_goes_only_to_its_own_registry_and_folder() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let auths = serde_json::json!({"auths": {
            "https://index.docker.io/v1/": {"auth": "aHViOnA6dw=="},
            "a.example": {"username": "all", "password": "1"},
            "a.example/team": {"username": "team", "password": "2"},
        }});
        std::fs::write(&file, auths.to_string()).unwrap();
        let of = |image: &str| login(file.path(), Some(&ImageName::parse(image).unwrap())).unwrap();
        assert_eq!(of("python"), Some(("hub".to_owned(), "p:w".to_owned())));
        let users = ["a.example/team/x", "a.example/team2/x", "a.example.org/x", "a.example:1/x"];
        assert_eq!(users.map(|image| of(image).unwrap_or_default().0), ["team", "all", "", ""]);
        std::fs::write(&file, r#"{"auths": {"a.example": {}}, "credsStore": "desktop"}"#).unwrap();
        assert!(login(file.path(), None).unwrap_err().contains("credential helpers"));
    }
}
