//! Gives each owner of work a Unix user of its own, from the range `work_users`.
//!
//! - A hash of the owner selects the id, so an owner has the same id on all machines that share a folder. If
//!   that id is taken on this machine, the owner gets the next free one.
//! - An id never passes to another owner, because the agent cannot know where its files are.
//! - Each id has a record in the format of systemd's user database, in which work can look up its own name.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write as _};
use std::ops::RangeInclusive;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};
use slotkeeper_base::sync::locked;

use super::super::plan::account::Account;
use super::User;

/// The package creates this user. Its groups open shared folders and GPUs to the work of all owners.
const GROUP_MEMBER: &str = "slotkeeper-work";
/// Lower ids belong to the system.
const FIRST_ID_MIN: u32 = 1_000;
/// To the system calls with 16-bit ids, this id means "unchanged".
const RESERVED_ID: u32 = 65_535;
/// Each look at the machine's accounts starts a program.
const TRIED_IDS_MAX: usize = 100;

/// The Unix user ids from which an agent gives one to each owner of work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserRange(RangeInclusive<u32>);

#[derive(Debug, thiserror::Error)]
#[error("write FIRST-LAST, with user ids from {FIRST_ID_MIN} to {}, such as 200000-299999", u32::MAX - 1)]
pub struct InvalidUserRange;

#[derive(Debug, thiserror::Error)]
pub(in crate::launch) enum RangeError {
    #[error("for `work_users`, the agent needs Linux, and root or CAP_SETUID and CAP_SETGID")]
    CannotSwitch,
    #[error("`work_users` contains the agent's own user")]
    OwnUser,
    #[error("this user namespace lacks the ids {0}; name ids that it has with `--work-users`")]
    Unmapped(UserRange),
    #[error("other owners or accounts have the ids of `work_users` ({0}); give the agent a wider range")]
    Exhausted(UserRange),
    #[error("the owner's Unix user cannot be recorded: {0}")]
    Record(#[from] io::Error),
}

impl Default for UserRange {
    /// systemd assigns these ids to nothing. They are so many that two owners seldom have the same hash.
    fn default() -> Self {
        Self(1_879_048_192..=2_147_352_575)
    }
}

impl FromStr for UserRange {
    type Err = InvalidUserRange;

    fn from_str(text: &str) -> Result<Self, InvalidUserRange> {
        let (first, last) = text.split_once('-').ok_or(InvalidUserRange)?;
        match (first.trim().parse(), last.trim().parse()) {
            (Ok(first), Ok(last)) if FIRST_ID_MIN <= first && first <= last && last < u32::MAX => {
                Ok(Self(first..=last))
            }
            _ => Err(InvalidUserRange),
        }
    }
}

impl std::fmt::Display for UserRange {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}-{}", self.0.start(), self.0.end())
    }
}

impl UserRange {
    /// Checks that the agent can use the range. Returns its first user, with the groups of all. Blocks.
    pub(in crate::launch) fn first_user(&self) -> Result<User, RangeError> {
        if !super::may_switch_users() {
            return Err(RangeError::CannotSwitch);
        }
        if self.0.contains(&rustix::process::geteuid().as_raw()) {
            return Err(RangeError::OwnUser);
        }

        let first = *self.0.start();
        let member = User::of_name(GROUP_MEMBER).ok().map(|(user, _)| user).filter(User::is_ordinary);
        let (gid, groups) = member.map_or((first, Vec::new()), |member| (member.gid, member.groups));
        let user = User { uid: first, gid, groups, has_private_umask: true };

        // A container of a rootless engine has only a few ids.
        for uid in [first, *self.0.end()] {
            let probe = User { uid, ..user.clone() };
            super::as_user(Some(&probe), || Ok(())).map_err(|_| RangeError::Unmapped(self.clone()))?;
        }
        Ok(user)
    }

    /// All ids, from the one that the hash selects.
    fn ids_for(&self, owner: &blake3::Hash) -> impl Iterator<Item = u32> + use<> {
        let [a, b, c, d, ..] = *owner.as_bytes();
        let (first, last) = self.0.clone().into_inner();
        let preferred = first + u32::from_le_bytes([a, b, c, d]) % (last - first + 1);
        (preferred..=last).chain(first..preferred)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    user_name: String,
    uid: u32,
    gid: u32,
    /// A hash, because all work can read the record.
    slotkeeper_owner: String,
}

pub(in crate::launch) fn user_name(uid: u32) -> String {
    format!("{GROUP_MEMBER}-{uid}")
}

/// The ids that owners have on this machine.
pub(in crate::launch) struct OwnerIds {
    folder: PathBuf,
    owners: Mutex<BTreeMap<u32, blake3::Hash>>,
    /// Held while an owner gets an id, so that the work of known owners does not wait for the disk.
    assigning: Mutex<()>,
}

impl OwnerIds {
    /// Blocks.
    pub(in crate::launch) fn open(folder: PathBuf) -> io::Result<Self> {
        // The agent must start on a full disk. It reports this failure when it records an owner.
        let _ = DirBuilder::new().mode(0o755).create(&folder);
        let _ = fs::set_permissions(&folder, Permissions::from_mode(0o755));

        let mut owners = BTreeMap::new();
        for entry in fs::read_dir(&folder).into_iter().flatten() {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "user") && !path.is_symlink() {
                let damaged = || io::Error::other(format!("`{}` is damaged", path.display()));
                let record: Record = serde_json::from_slice(&fs::read(&path)?).map_err(|_| damaged())?;
                owners.insert(record.uid, record.slotkeeper_owner.parse().map_err(|_| damaged())?);
            }
        }
        Ok(Self { folder, owners: Mutex::new(owners), assigning: Mutex::default() })
    }

    pub(in crate::launch) fn known_id(&self, owner: &str, range: &UserRange) -> Option<u32> {
        let owner = blake3::hash(owner.as_bytes());
        locked(&self.owners).range(range.0.clone()).find(|(_, known)| **known == owner).map(|(uid, _)| *uid)
    }

    /// Gives the owner an id, unless the owner has one. Blocks.
    pub(in crate::launch) fn id_for(
        &self,
        owner: &str,
        range: &UserRange,
        gid: u32,
    ) -> Result<u32, RangeError> {
        let _one_at_a_time = locked(&self.assigning);
        if let Some(uid) = self.known_id(owner, range) {
            return Ok(uid);
        }

        let owner = blake3::hash(owner.as_bytes());
        let is_unassigned = |uid: &u32| *uid != RESERVED_ID && !locked(&self.owners).contains_key(uid);
        let unassigned = range.ids_for(&owner).filter(is_unassigned);
        let free = unassigned.take(TRIED_IDS_MAX).find(|uid| !Account::exists(*uid));
        let uid = free.ok_or_else(|| RangeError::Exhausted(range.clone()))?;

        self.store(&Record { user_name: user_name(uid), uid, gid, slotkeeper_owner: owner.to_string() })?;
        locked(&self.owners).insert(uid, owner);
        Ok(uid)
    }

    /// The record is on the disk before the user has any file.
    fn store(&self, record: &Record) -> io::Result<()> {
        let name = format!("{}.user", record.user_name);
        let draft = self.folder.join("draft");
        DirBuilder::new().recursive(true).mode(0o755).create(&self.folder)?;
        let mut file = File::create(&draft)?;
        file.write_all(&serde_json::to_vec(record)?)?;
        file.set_permissions(Permissions::from_mode(0o644))?;
        file.sync_all()?;

        // systemd finds a record by its id through this link.
        let link = self.folder.join(format!("{}.user", record.uid));
        if !link.is_symlink() {
            std::os::unix::fs::symlink(&name, link)?;
        }
        fs::rename(draft, self.folder.join(name))?;
        File::open(&self.folder)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine() -> (tempfile::TempDir, OwnerIds) {
        let folder = tempfile::tempdir().unwrap();
        let ids = OwnerIds::open(folder.path().join("users")).unwrap();
        (folder, ids)
    }

    #[test]
    fn an_owner_has_the_same_id_on_each_machine_whatever_ran_there_first() {
        let range = UserRange::default();
        let (_first, first) = machine();
        let (_second, second) = machine();
        let [alice, bob] = ["user alice", "user bob"].map(|owner| first.id_for(owner, &range, 7).unwrap());

        assert_ne!(alice, bob);
        assert_eq!(second.id_for("user bob", &range, 7).unwrap(), bob);
        assert_eq!(second.id_for("user alice", &range, 7).unwrap(), alice);
    }

    #[test]
    fn an_id_stays_with_its_owner_through_a_restart_and_a_wider_range() {
        let (folder, ids) = machine();
        let small: UserRange = "200000-200002".parse().unwrap();
        let given = ["a", "b", "c"].map(|owner| ids.id_for(owner, &small, 7).unwrap());
        assert_eq!(std::collections::BTreeSet::from(given).len(), 3);

        let restarted = OwnerIds::open(folder.path().join("users")).unwrap();
        assert!(matches!(restarted.id_for("d", &small, 7), Err(RangeError::Exhausted(_))));
        let wide = "200000-299999".parse().unwrap();
        assert_eq!(["a", "b", "c"].map(|owner| restarted.id_for(owner, &wide, 7).unwrap()), given);
        assert!(!given.contains(&restarted.id_for("d", &wide, 7).unwrap()));
    }

    #[test]
    fn no_owner_gets_the_id_of_an_account() {
        let (_folder, ids) = machine();
        let of_nobody = "65534-65535".parse().unwrap();
        assert!(matches!(ids.id_for("a", &of_nobody, 7), Err(RangeError::Exhausted(_))));
    }

    #[test]
    fn a_range_has_no_id_of_the_system() {
        for text in ["0-2000", "999-2000", "3000-2000", "2000", "2000-4294967295", "a-b", ""] {
            assert!(text.parse::<UserRange>().is_err(), "{text}");
        }
        assert_eq!(" 2000 - 2000".parse::<UserRange>().unwrap().to_string(), "2000-2000");
    }
}
