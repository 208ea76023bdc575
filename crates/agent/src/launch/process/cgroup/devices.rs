//! Closes device nodes to the processes of a cgroup. All other devices stay as the ancestors have them.

use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The numbers of a character device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeviceNode {
    pub(in crate::launch) major: u32,
    pub(in crate::launch) minor: u32,
}

impl DeviceNode {
    pub(in crate::launch) const NVIDIA_MAJOR: u32 = 195;
    const DRM_MAJOR: u32 = 226;
    /// One node of each driver, for a trial on an empty cgroup.
    pub(super) const SAMPLES: [Self; 2] =
        [Self { major: Self::NVIDIA_MAJOR, minor: 0 }, Self { major: Self::DRM_MAJOR, minor: 128 }];
}

/// `dir` is a new cgroup of the v1 controller `devices`.
pub(super) fn deny_in_v1(dir: &Path, nodes: &[DeviceNode]) -> io::Result<()> {
    for DeviceNode { major, minor } in nodes {
        fs::write(dir.join("devices.deny"), format!("c {major}:{minor} rw"))?;
    }
    let list = fs::read_to_string(dir.join("devices.list"))?;
    match list.lines().find(|rule| nodes.iter().any(|node| opens_by_wildcard(rule, *node))) {
        Some(rule) => Err(io::Error::other(format!("the inherited rule `{rule}` allows no exception"))),
        None => Ok(()),
    }
}

/// The kernel accepts a denial of one node beside such a rule, and ignores it.
fn opens_by_wildcard(rule: &str, node: DeviceNode) -> bool {
    let covers = |text: &str, number: u32| text == "*" || text.parse() == Ok(number);
    match rule.split([' ', ':']).collect::<Vec<_>>()[..] {
        ["c", major, minor, access] => {
            covers(major, node.major) && covers(minor, node.minor) && access.contains(['r', 'w'])
        }
        _ => false,
    }
}

#[cfg(target_os = "linux")]
pub(super) use super::device_program::deny_in_v2;

#[cfg(not(target_os = "linux"))]
pub(super) fn deny_in_v2(_: &Path, _: &[DeviceNode]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v1_fails_if_an_inherited_wildcard_keeps_the_node_open() {
        let dir = tempfile::tempdir().unwrap();
        for (list, is_denied) in [
            ("a *:* rwm\n", true),
            ("c *:* m\nc 136:* rwm\nc 195:0 rw\n", true),
            ("c 1:3 rwm\nc 195:* rwm\n", false),
            ("c *:* r\n", false),
        ] {
            fs::write(dir.path().join("devices.list"), list).unwrap();
            let denied = deny_in_v1(dir.path(), &[DeviceNode { major: 195, minor: 1 }]);
            assert_eq!(denied.is_ok(), is_denied, "{list}");
        }
    }
}
