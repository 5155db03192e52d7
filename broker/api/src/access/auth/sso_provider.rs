//! The interface to the identity provider for single sign-on. The server binary implements it, because this
//! crate has no HTTP client.

use engine::security::TokenIdentity;
use futures::future::BoxFuture;
use wire::api_error::ApiError;

/// An OpenID Connect provider at which the console is registered as a client.
pub trait SsoProvider: Send + Sync {
    /// The console's registered URL, to which the provider redirects browsers.
    fn console_url(&self) -> &str;

    /// Whether a session may have the name of a user that the cluster stores, and so act as that user.
    fn allows_local_users(&self) -> bool {
        false
    }

    /// Lifetime of a console session.
    fn session_ttl_ms(&self) -> i64;

    /// Builds the URL of the authentication request.
    fn authorization_url(&self, login: SsoLoginParameters) -> BoxFuture<'_, Result<String, ApiError>>;

    /// Exchanges the authorization code for an ID token. Returns the validated identity and the token.
    fn redeem_code(
        &self,
        callback: SsoCallback,
        login: SsoLoginParameters,
        now_ms: i64,
    ) -> BoxFuture<'_, Result<(TokenIdentity, String), ApiError>>;

    /// Builds the URL for RP-Initiated Logout. Returns `None` if no logout endpoint is known.
    fn logout_url(&self, id_token: Option<String>) -> BoxFuture<'_, Option<String>>;
}

/// The unguessable values of one login.
pub struct SsoLoginParameters {
    /// Binds the provider's response to the browser.
    pub state: String,
    /// Binds the ID token to this login.
    pub nonce: String,
    /// The PKCE verifier, which the browser never sees.
    pub code_verifier: String,
    /// The `S256` challenge for the verifier.
    pub code_challenge: String,
}

/// The provider's authorization response, as the browser passes it on.
pub struct SsoCallback {
    /// The login ticket that the browser kept.
    pub ticket: String,
    /// The `state` parameter.
    pub state: String,
    /// The issuer that responded (RFC 9207).
    pub iss: Option<String>,
    /// The authorization code.
    pub code: Option<String>,
    /// The provider's error code.
    pub error: Option<String>,
    /// The provider's explanation of the error.
    pub error_description: Option<String>,
}
