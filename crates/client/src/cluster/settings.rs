//! Client calls for the replicated settings.

use slotkeeper_api::cluster::settings::{Settings, SettingsChange};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// All settings, with their defaults and ranges.
    pub async fn settings(&self) -> Result<Settings, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "settings"])?)).await
    }

    /// Changes settings; what is missing stays as it is.
    pub async fn change_settings(&self, patch: &SettingsChange) -> Result<Settings, ClientError> {
        let target = Target::new(&["v1", "settings"])?;
        self.call(Request::new(Method::Patch, target).with_body(patch)?).await
    }
}
