//! The Unix user of work: that of its launcher, or one that depends on the work's owner.

use std::path::Path;
use std::sync::Arc;

use slotkeeper_api::workload::launch::Launch;
use slotkeeper_base::sync::locked;

use super::account::Account;
use crate::launch::user::range::{self, UserRange};
use crate::launch::user::{self, User};
use crate::launch::{LaunchSetupError, Launcher, Launchers, Launches};
use crate::work::Work;

/// Distributions give people the ids from here on.
const UID_MIN: u32 = 1_000;
/// The dynamic users of systemd's services, and the user that unmapped ids stand for.
const SERVICE_UIDS: std::ops::RangeInclusive<u32> = 61_184..=65_535;

#[derive(Clone)]
pub(crate) struct Identity {
    /// `None` is the agent's own user.
    pub(crate) user: Option<User>,
    pub(crate) account: Account,
}

impl Identity {
    /// With `work_users`, the first user of the range stands for all. Blocks.
    pub(crate) fn of_launcher(launcher: &Launcher) -> Result<Self, String> {
        let user = match (&launcher.user, &launcher.work_users) {
            (Some(name), _) => User::find(name)?,
            (None, Some(range)) => Some(range.first_user().map_err(|error| error.to_string())?),
            (None, None) => None,
        };
        Ok(Self { account: Account::of(user.as_ref()), user })
    }

    /// Blocks.
    fn of_person(name: &str) -> Result<Self, String> {
        let (user, account) = User::of_name(name)?;
        if user.uid < UID_MIN || SERVICE_UIDS.contains(&user.uid) {
            return Err(format!("the user `{name}` is root or a system account"));
        }
        let user = user.unless_own(name)?;
        let account = if user.is_some() { account } else { Account::of(None) };
        // `id` also takes a number.
        if account.name != name {
            return Err(format!("the user `{name}` is `{}` on this machine", account.name));
        }
        Ok(Self { user, account })
    }
}

impl Launchers {
    /// Fails if the users of `work_users` cannot reach their directories. Blocks.
    pub(crate) fn check_reach(&self, work_dir: &Path) -> Result<(), LaunchSetupError> {
        for (name, (launcher, resolved)) in &self.0 {
            if let (Some(_), Some(user)) = (&launcher.work_users, &resolved.identity.user)
                && let Some(folder) = user::closed_folder_above(work_dir, user)
            {
                let problem = format!(
                    "its work runs as other users, which cannot pass through `{0}` to the work directory; \
                     run `chmod o+x {0}`, or name another place with `--work-dir`",
                    folder.display()
                );
                return Err(LaunchSetupError::Launcher { name: name.clone(), problem });
            }
        }
        Ok(())
    }
}

impl Launches {
    /// Keeps the agent's credentials from work that runs as another user. Blocks.
    pub(crate) fn close_credentials(&self) -> Result<(), LaunchSetupError> {
        let has_other_users = locked(&self.launchers)
            .0
            .values()
            .any(|(launcher, resolved)| launcher.as_owner || resolved.identity.user.is_some());
        if !has_other_users {
            return Ok(());
        }

        self.config.credential_files.iter().try_for_each(|path| {
            let exposed = |error| LaunchSetupError::ExposedCredentials { path: path.clone(), error };
            user::close_to_others(path).map_err(exposed)
        })
    }

    /// Gives `user`, who has the groups of the range, the id of the work's owner.
    async fn identity_in(&self, range: UserRange, mut user: User, work: &Work) -> Result<Identity, String> {
        let owner = work.owner();
        user.uid = match self.owner_ids.known_id(&owner, &range) {
            Some(uid) => uid,
            None => {
                let ids = Arc::clone(&self.owner_ids);
                let assigned =
                    tokio::task::spawn_blocking(move || ids.id_for(&owner, &range, user.gid)).await;
                assigned.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?
            }
        };
        Ok(Identity { account: Account { name: range::user_name(user.uid), home: None }, user: Some(user) })
    }

    /// Who runs `launch`.
    pub(crate) async fn identity_of(&self, work: &Work, launch: &Launch) -> Result<Identity, String> {
        let (range, as_owner, identity) = {
            let launchers = locked(&self.launchers);
            let (launcher, resolved) = launchers.get(&launch.launcher)?;
            (launcher.work_users.clone(), launcher.as_owner, resolved.identity.clone())
        };
        match (range, identity) {
            (Some(range), Identity { user: Some(user), .. }) => self.identity_in(range, user, work).await,
            _ if as_owner => self.account_of_owner(launch).await,
            (_, identity) => Ok(identity),
        }
    }

    /// Each start looks the person up, so a removed user or group has no more rights.
    async fn account_of_owner(&self, launch: &Launch) -> Result<Identity, String> {
        let Some(name) = launch.terms().user().map(str::to_owned) else {
            let rule = locked(&self.launchers).get(&launch.launcher)?.0.rule();
            return Err(launch.refusal_by(&rule).unwrap_or_default());
        };
        let found = tokio::task::spawn_blocking(move || Identity::of_person(&name)).await;
        let found = found.map_err(|error| error.to_string())?;
        found.map_err(|problem| {
            format!("launcher `{}` runs work as its owner, but {problem}", launch.launcher)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_system_accounts_and_unknown_users_are_refused() {
        for (name, cause) in
            [("root", "system"), ("0", "system"), ("65534", "system"), ("no-such-user", "not exist")]
        {
            let problem = Identity::of_person(name).err().unwrap();
            assert!(problem.contains(cause), "{problem}");
        }
    }
}
