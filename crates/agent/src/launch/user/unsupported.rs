//! Outside Linux, a launcher with another `user` is refused.

use std::io;
use std::os::unix::net::UnixStream;

use super::User;

pub(super) fn may_switch() -> bool {
    false
}

pub(crate) fn peer_may_switch(_: &UnixStream) -> bool {
    false
}

pub(crate) fn withhold_capabilities() -> io::Result<()> {
    Ok(())
}

pub(in crate::launch) fn becoming(_: &User, _: bool) -> impl Fn() -> io::Result<()> + use<> {
    || Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn acting_as<T>(_: &User, _: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}
