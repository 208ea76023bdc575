//! Client calls for single sign-on.

use slotkeeper_api::access::invitations::InvitationAccepted;
use slotkeeper_api::access::sso::{
    DeviceCodes, DevicePoll, DeviceTokens, Sso, SsoLogin, SsoProvider, SsoSettings,
};

use crate::transport::request::{Method, Request, Target};
use crate::{Client, ClientError};

impl Client {
    /// The settings of single sign-on.
    pub async fn sso(&self) -> Result<Sso, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "sso"])?)).await
    }

    /// Turns single sign-on on, or replaces its settings.
    pub async fn set_sso(&self, settings: &SsoSettings) -> Result<Sso, ClientError> {
        self.call(Request::new(Method::Put, Target::new(&["v1", "sso"])?).with_body(settings)?).await
    }

    /// Turns single sign-on off.
    pub async fn remove_sso(&self) -> Result<Sso, ClientError> {
        self.call(Request::new(Method::Delete, Target::new(&["v1", "sso"])?)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn sso_provider(&self) -> Result<SsoProvider, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "sso", "login"])?)).await
    }

    #[doc(hidden)] // Internal.
    pub async fn start_device_flow(&self) -> Result<DeviceCodes, ClientError> {
        self.call(Request::new(Method::Post, Target::new(&["v1", "sso", "device"])?).unkeyed()).await
    }

    #[doc(hidden)] // Internal.
    pub async fn poll_device_flow(&self, request: &DevicePoll) -> Result<DeviceTokens, ClientError> {
        let target = Target::new(&["v1", "sso", "device", "token"])?;
        self.call(Request::new(Method::Post, target).with_body(request)?.unkeyed()).await
    }

    #[doc(hidden)] // Internal.
    pub async fn sso_login(&self, request: &SsoLogin) -> Result<InvitationAccepted, ClientError> {
        let target = Target::new(&["v1", "sso", "login"])?;
        self.call(Request::new(Method::Post, target).with_body(request)?.unkeyed()).await
    }
}
