//! Client calls for people.

use slotkeeper_api::access::users::{PatchUser, User, UserDetails};

use crate::transport::request::{Method, Request, Target};
use crate::{Client, ClientError};

impl Client {
    /// All users.
    pub async fn all_users(&self) -> Result<Vec<User>, ClientError> {
        self.all_pages("users", None).await
    }

    /// One user.
    pub async fn user(&self, name: &str) -> Result<UserDetails, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "users", name])?)).await
    }

    /// Changes the named fields of a user.
    pub async fn patch_user(&self, name: &str, patch: &PatchUser) -> Result<UserDetails, ClientError> {
        self.call(Request::new(Method::Patch, Target::new(&["v1", "users", name])?).with_body(patch)?).await
    }
}
