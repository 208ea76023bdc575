//! Client calls for tokens.

use slotkeeper_api::access::tokens::{
    Bootstrap, CreateToken, Secret, TokenCreated, TokenDetails, TokenRevoked,
};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

impl Client {
    /// Creates the first admin token. It works once.
    pub async fn bootstrap_token(&self) -> Result<TokenCreated, ClientError> {
        let target = Target::new(&["v1", "tokens", "bootstrap"])?;
        self.call(Request::new(Method::Post, target).with_body(&Bootstrap::new(Secret::generate()))?).await
    }

    /// Creates a token.
    pub async fn create_token(&self, token: &CreateToken) -> Result<TokenCreated, ClientError> {
        self.call(Request::new(Method::Post, Target::new(&["v1", "tokens"])?).with_body(token)?).await
    }

    /// All tokens.
    pub async fn all_tokens(&self) -> Result<Vec<TokenDetails>, ClientError> {
        self.all_pages("tokens", None).await
    }

    /// Revokes a token.
    pub async fn revoke_token(&self, token_id: &str) -> Result<TokenRevoked, ClientError> {
        self.call(Request::new(Method::Delete, Target::new(&["v1", "tokens", token_id])?)).await
    }

    /// This client's token.
    pub async fn whoami(&self) -> Result<TokenDetails, ClientError> {
        self.call(Request::new(Method::Get, Target::new(&["v1", "whoami"])?)).await
    }
}
