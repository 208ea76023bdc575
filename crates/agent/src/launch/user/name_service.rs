//! Looks a user up through glibc, which knows directory services too. Starting `id` and `getent` for each
//! task would cost more than a short task does.

use std::ffi::{CStr, CString, OsStr, c_int};
use std::os::unix::ffi::OsStrExt as _;

use super::{Account, User};

const ENTRY_BYTES_MAX: usize = 16 << 10;
const GROUPS_MAX: usize = 1024;

/// `None` also after an error, or beyond the limits above. `id` then decides. Blocks.
pub(super) fn find(name: &str) -> Option<(User, Account)> {
    let name = CString::new(name).ok()?;
    let mut texts = vec![0; ENTRY_BYTES_MAX];
    let mut found = std::ptr::null_mut();
    // SAFETY: all zeros are a valid `passwd`.
    let mut entry: libc::passwd = unsafe { std::mem::zeroed() };
    // SAFETY: all pointers are valid during the call, and `texts` has the given length.
    unsafe {
        libc::getpwnam_r(name.as_ptr(), &raw mut entry, texts.as_mut_ptr(), texts.len(), &raw mut found)
    };
    if found.is_null() || entry.pw_name.is_null() || entry.pw_dir.is_null() {
        return None;
    }

    let mut groups = vec![0; GROUPS_MAX];
    let mut count = c_int::try_from(GROUPS_MAX).ok()?;
    // SAFETY: `groups` has room for `count` ids.
    let stored =
        unsafe { libc::getgrouplist(name.as_ptr(), entry.pw_gid, groups.as_mut_ptr(), &raw mut count) };
    groups.truncate(stored.try_into().ok()?);

    // SAFETY: both point to terminated strings, which live at least as long as `texts`.
    let [own_name, home] = [entry.pw_name, entry.pw_dir].map(|text| unsafe { CStr::from_ptr(text) });
    let account = Account {
        name: own_name.to_string_lossy().into_owned(),
        home: Some(OsStr::from_bytes(home.to_bytes()).into()),
    };
    Some((User::new(entry.pw_uid, entry.pw_gid, groups), account))
}

#[cfg(test)]
mod tests {
    use super::super::ids;
    use super::*;

    #[test]
    fn it_agrees_with_id_and_getent() {
        let (user, account) = find("nobody").unwrap();
        assert_eq!(account.home, Account::of(Some(&user)).home);
        assert_eq!((Ok(vec![user.uid]), Ok(user.groups)), (ids("-u", "nobody"), ids("-G", "nobody")));
        assert!(find("no-such-user").is_none());
    }
}
