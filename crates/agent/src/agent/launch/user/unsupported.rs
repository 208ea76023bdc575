//! Outside Linux, a launcher with another `user` is refused.

use std::io;
use std::os::unix::net::UnixStream;

use super::User;

pub(super) fn may_switch() -> bool {
    false
}

pub(in crate::agent) fn peer_may_switch(_: &UnixStream) -> bool {
    false
}

pub(in crate::agent) fn withhold_capabilities() -> io::Result<()> {
    Ok(())
}

pub(in crate::agent::launch) fn becoming(_: &User, _: bool) -> impl Fn() -> io::Result<()> + use<> {
    || Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn acting_as<T>(_: &User, _: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}
