//! The issuer of tokens, as the program that asks it for its keys tells of it.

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
    /// Notes that the issuer is being asked for its keys.
    pub fn asks_issuer(&self) {
        self.logins.tokens.looks.send_modify(|looks| looks.begun += 1);
    }

    /// Takes tokens of an issuer from now on, by its keys as they are now; `None` if they cannot be had, and the last ones stay.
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

    /// Waits for a token whose key the issuer did not show yet.
    ///
    /// # Cancel safety
    /// Safe.
    pub fn unknown_key(&self) -> BoxFuture<'_, ()> {
        self.logins.tokens.unknown_key.notified().boxed()
    }

    /// A token of the issuer. One that was checked is known at once.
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
