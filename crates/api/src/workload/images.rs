//! The names of container images, and the JSON types for their pulls.

use serde::{Deserialize, Serialize};
pub use slotkeeper_state::ImageRule;
pub use slotkeeper_state::limits::IMAGE_BYTES_MAX;
use utoipa::ToSchema;

use crate::ids::{AllocationId, TaskManagerId};

pub const UNUSABLE_IMAGE: &str = slotkeeper_state::Launch::UNUSABLE_IMAGE;
pub const PULL_DETAIL_BYTES_MAX: usize = 1024;
pub const PULLS_LISTED_MAX: usize = 100;
pub const DOCKER_HUB: &str = "docker.io";

/// An image, with the defaults that Docker gives a short name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageName {
    pub registry: String,
    pub repository: String,
    pub tag: Option<String>,
    pub digest: Option<String>,
}

/// The registry, and the rest. The first part names a registry only if it looks like a host.
fn with_registry(text: &str) -> (String, String) {
    let text = text.strip_prefix("docker://").unwrap_or(text);
    let is_host = |first: &str| first.contains(['.', ':']) || first == "localhost";
    match text.split_once('/').filter(|(first, _)| is_host(first)) {
        Some((host, rest)) if ![DOCKER_HUB, "index.docker.io"].contains(&host) => {
            (host.to_ascii_lowercase(), rest.to_owned())
        }
        split => {
            let rest = split.map_or(text, |(_, rest)| rest);
            let is_official = !rest.contains('/') && rest != "*";
            (DOCKER_HUB.to_owned(), if is_official { format!("library/{rest}") } else { rest.to_owned() })
        }
    }
}

pub fn is_digest(text: &str) -> bool {
    let is_hex = |digits: &str| digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    text.split_once(':').is_some_and(|(algorithm, digits)| {
        matches!((algorithm, digits.len()), ("sha256", 64) | ("sha512", 128)) && is_hex(digits)
    })
}

fn consists_of(text: &str, signs: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
}

impl ImageName {
    pub fn parse(text: &str) -> Result<Self, String> {
        let (registry, rest) = with_registry(text);
        let (rest, digest) =
            rest.split_once('@').map_or((&*rest, None), |(rest, digest)| (rest, Some(digest)));
        let (repository, tag) = rest.split_once(':').map_or((rest, None), |(rest, tag)| (rest, Some(tag)));
        let is_part = |part: &str| {
            consists_of(part, "._-")
                && part.starts_with(char::is_alphanumeric)
                && !part.contains(char::is_uppercase)
        };
        let is_tag = |tag: &str| consists_of(tag, "._-") && tag.len() <= 128 && !tag.starts_with(['.', '-']);
        let name = Self {
            repository: repository.to_owned(),
            tag: tag.or(digest.is_none().then_some("latest")).map(str::to_owned),
            digest: digest.map(str::to_owned),
            registry,
        };
        let problem = if name.to_string().len() > IMAGE_BYTES_MAX {
            format!("it has at most {IMAGE_BYTES_MAX} bytes")
        } else if !consists_of(&name.registry, ".-:[]")
            || name.registry.starts_with('.')
            || text.contains("://") && !text.starts_with("docker://")
        {
            "it starts with a registry's host, without a scheme, and is no file".to_owned()
        } else if !repository.split('/').all(is_part) {
            "its repository has lower-case letters, digits, `.`, `_`, `-` and `/`".to_owned()
        } else if !tag.is_none_or(is_tag) {
            "its tag has up to 128 letters, digits, `.`, `_` and `-`".to_owned()
        } else if !digest.is_none_or(is_digest) {
            "its digest is `sha256:` and 64 hexadecimal digits".to_owned()
        } else {
            return Ok(name);
        };
        Err(format!("an image is named as in `registry.example.com/team/app:1.2`: {problem}"))
    }

    /// The full name.
    pub fn normalized(text: &str) -> Result<String, String> {
        Self::parse(text).map(|name| name.to_string())
    }
}

impl std::fmt::Display for ImageName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.registry, self.repository)?;
        self.tag.iter().try_for_each(|tag| write!(f, ":{tag}"))?;
        self.digest.iter().try_for_each(|digest| write!(f, "@{digest}"))
    }
}

/// An item of a launcher's `images`, in the form that matches full names.
pub fn normalized_pattern(text: &str) -> Result<String, String> {
    let start = text.strip_suffix('*');
    if start == Some("") {
        return Ok(text.to_owned());
    }
    let (registry, rest) = with_registry(text);
    let is_host_alone =
        !text.contains('/') && text.split(':').next().is_some_and(|first| first.contains('.'));
    let is_valid = match start {
        Some(start) => consists_of(start, "._-:/@[]"),
        None => ImageName::parse(text).is_ok(),
    };
    if is_host_alone || !is_valid {
        return Err(format!(
            "`{text}` in `images` is neither an image nor a prefix such as `registry.example.com/team/*`"
        ));
    }
    Ok(format!("{registry}/{rest}"))
}

/// What an agent says of the pull for one allocation.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PullReport {
    /// What the agent has resolved the name to. The first one holds for the whole job.
    pub digest: Option<String>,
    /// How far it is, or what it waits for.
    pub detail: Option<String>,
    /// Whether the agent has the whole image.
    pub is_ready: bool,
}

/// What the agent must pull, and when it may start.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PullAnswer {
    /// Null until an agent has resolved the name.
    pub digest: Option<String>,
    /// Whether another rank of the same gang still lacks the image.
    pub waits_for_gang: bool,
}

/// The images of a job.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct JobImages {
    /// Those whose names are resolved.
    pub items: Vec<PinnedImage>,
    /// The first 100 slots that wait for their image.
    pub pulls: Vec<Pull>,
}

/// An image, and the digest that all work of the job gets.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PinnedImage {
    /// Its full name.
    pub image: String,
    /// The digest.
    pub digest: String,
}

/// A slot that waits for its image.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Pull {
    /// The allocation.
    #[schema(value_type = uuid::Uuid)]
    pub allocation_id: AllocationId,
    /// Its machine.
    #[schema(value_type = String)]
    pub task_manager_id: TaskManagerId,
    /// How far it is, or what it waits for. Null in its first second.
    pub detail: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_name_gets_the_defaults_of_docker() {
        let digest = format!("sha256:{}", "ab".repeat(32));
        for (given, full) in [
            ("python", "docker.io/library/python:latest"),
            ("docker://pytorch/pytorch:2.4.0-cuda12.1", "docker.io/pytorch/pytorch:2.4.0-cuda12.1"),
            ("index.docker.io/python:3", "docker.io/library/python:3"),
            ("localhost/app", "localhost/app:latest"),
            ("[::1]:5000/a/b/c:V1", "[::1]:5000/a/b/c:V1"),
            (&format!("a.example/app@{digest}"), &format!("a.example/app@{digest}")),
            (&format!("app:1@{digest}"), &format!("docker.io/library/app:1@{digest}")),
        ] {
            assert_eq!(ImageName::normalized(given).as_deref(), Ok(full));
            assert_eq!(ImageName::normalized(full).as_deref(), Ok(full));
        }
        for refused in [
            "",
            "App",
            "a.b/c/../d",
            "a.b/c?x",
            "https://a.b/c",
            "./x.sif",
            "/x.sif",
            "a:",
            "a@sha256:1",
            "a b",
            "u@a.b/c",
        ] {
            assert!(ImageName::parse(refused).is_err(), "{refused}");
        }
    }

    #[test]
    fn a_pattern_admits_only_its_own_registry_and_repositories() {
        let admits = |pattern: &str, image: &str| {
            let rule = ImageRule { patterns: vec![normalized_pattern(pattern).unwrap()], is_required: false };
            rule.admits(Some(&ImageName::normalized(image).unwrap()))
        };
        for (pattern, allowed, refused) in [
            ("a.example/team/*", "a.example/team/x/y:1", "a.example/team2/x"),
            ("a.example/*", "a.example/x", "a.example.org/x"),
            ("python", "python:3.12", "python-other:3.12"),
            ("python:3.*", "docker.io/library/python:3.12", "python:2.7"),
            ("a.example/app:1", "a.example/app:1", "a.example/app:12"),
            ("docker.io/*", "pytorch/pytorch", "quay.io/x/y"),
        ] {
            assert!(admits(pattern, allowed) && !admits(pattern, refused), "{pattern}");
        }
        for refused in ["a.example", "a.example*", "a.example/*/x", "*.example/x", ""] {
            assert!(normalized_pattern(refused).is_err(), "{refused}");
        }
    }
}
