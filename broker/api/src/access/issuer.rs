//! The interface through which the JWKS refresh task supplies the OIDC issuer's keys, and OIDC token
//! authentication.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::security::{Issuer, NoToken};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use wire::api_error::ApiError;

use crate::access::Access;
use crate::access::context::Login;
use crate::access::issuer_tokens::{Trusted, no_keys};
use crate::access::logins::failed;

impl Access {
    /// Records that a JWKS refresh has started.
    pub fn asks_issuer(&self) {
        self.logins.tokens.looks.send_modify(|looks| looks.begun += 1);
    }

    /// Completes a JWKS refresh: tokens are validated against the keys of `issuer` from here on. Pass `None`
    /// if the refresh failed, which keeps the previous keys.
    pub fn trust(&self, issuer: Option<Issuer>) {
        let tokens = &self.logins.tokens;
        let has_found = issuer.is_some();
        if let Some(issuer) = issuer {
            let mut trusted = tokens.trusted();
            if trusted.as_ref().is_none_or(|trusted| *trusted.issuer != issuer) {
                *trusted = Some(Trusted { issuer: Arc::new(issuer), checked: BTreeMap::new() });
            }
        }
        tokens.looks.send_modify(|looks| (looks.ended, looks.has_found) = (looks.begun, has_found));
    }

    /// Waits until a client presents a token that is signed with a key missing from the JWKS.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub fn unknown_key(&self) -> BoxFuture<'_, ()> {
        self.logins.tokens.unknown_key.notified().boxed()
    }

    /// Authenticates an OIDC token, refreshing the JWKS if its key is unknown. Validated tokens are cached.
    pub(crate) async fn token(&self, text: &str) -> Result<Arc<Login>, ApiError> {
        if self.parts().config.oidc.issuer.is_empty() {
            return Err(failed("OIDC authentication is not configured"));
        }
        let tokens = &self.logins.tokens;
        let mut read = tokens.read(text, self.now_ms())?;
        if read == Err(NoToken::UnknownKey) {
            let has_looked = tokens.look_again().await;
            read = tokens.read(text, self.now_ms())?;
            if read == Err(NoToken::UnknownKey) && !has_looked {
                return Err(no_keys());
            }
        }
        read.map_err(|error| failed(&error.to_string()))
    }
}
